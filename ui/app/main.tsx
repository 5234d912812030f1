// The frame of all pages, and the view that the URL names.

import { type ComponentType, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { KEY_REFUSED, WARNED } from "./ask/api.ts";
import { useKeys } from "./keys.ts";
import { loadMore, Outdated, useMore } from "./later.tsx";
import { remembered } from "./memory.ts";
import { useHasModels } from "./models/present.ts";
import { GoTo } from "./parts/goto.tsx";
import { TimeRange } from "./parts/range.tsx";
import { adjust, place as here, usePlace } from "./place.ts";
import { settings } from "./settings.ts";
import { applyTheme } from "./trace/theme.ts";
import { go, type Page, print } from "./url.ts";
import { Home } from "./views/home.tsx";
import { Search } from "./views/search.tsx";

type Views = Partial<Record<Page, ComponentType>>;

const FIRST: Views = { home: Home, search: Search };

const PAGES: [Page, string][] = [
  ["home", "Home"],
  ["search", "Search"],
  ["metrics", "Metrics"],
  ["services", "Services"],
  ["live", "Live"],
  ["sql", "SQL"],
  ["rules", "Rules"],
  ["engine", "Engine"],
  // It is the last, because it appears only after an answer of the server and must not move the others.
  ["models", "Models"],
];

applyTheme();
// An address without a time zone has that of the reader.
if (!here().params.tz) adjust({ tz: remembered("tz") });

function Frame() {
  const place = usePlace();
  const [isHelpOpen, setHelpOpen] = useState(false);
  const { more, problem } = useMore(!FIRST[place.page] || isHelpOpen);
  const View = FIRST[place.page] ?? more?.VIEWS[place.page];
  useKeys({ "?": () => setHelpOpen(true) });
  return (
    <>
      <a class="skip" href="#main" onClick={(event) => focusMain(event)}>
        Skip to content
      </a>
      <header class="top">
        <a class="brand" href={print(go(place, "home"))} aria-label="Skein, home">
          <svg width="20" height="16" viewBox="0 0 20 16" aria-hidden="true">
            <path d="M1.5 1.6 5 3.3M7.4 4.4l3.5 1.7M13.3 7.3 18 9.5l-3.8 1.6M11.9 12.1l-3.3 1.5" />
          </svg>
          <span>Skein</span>
        </a>
        <Pages page={place.page} />
        <span class="grow" />
        <GoTo />
        {settings.multitenancy && <Tenant value={place.params.tenant ?? ""} />}
        <Saved />
        <TimeRange />
        <button
          class="btn icon"
          type="button"
          aria-label="Keyboard shortcuts and settings"
          onClick={() => setHelpOpen(true)}
        >
          ?
        </button>
      </header>
      <main id="main" tabIndex={-1}>
        <LoggedOut />
        <Warning key={[place.page, ...["tenant", "from", "to", "q"].map((name) => place.params[name])].join()} />
        {View && <View />}
        {(!View || isHelpOpen) && problem && <Outdated />}
      </main>
      {isHelpOpen && more && <more.Help close={() => setHelpOpen(false)} />}
    </>
  );
}

/** The button for saved views. Its menu is loaded when it first opens. */
function Saved() {
  const menu = useRef<HTMLDetailsElement>(null);
  const [isOpen, setOpen] = useState(false);
  const { more, problem } = useMore(isOpen);
  const close = () => menu.current?.removeAttribute("open");
  return (
    <details
      ref={menu}
      class="saved"
      onToggle={(event) => setOpen(event.currentTarget.open)}
      onKeyDown={(event) => event.key === "Escape" && close()}
      onFocusOut={(event) => menu.current?.contains(event.relatedTarget as Node) || close()}
    >
      <summary class="btn">Views</summary>
      {more && <more.SavedMenu close={close} />}
      {problem && (
        <div class="card menu">
          <Outdated />
        </div>
      )}
    </details>
  );
}

/** Offers to log in again. Until then the page keeps everything that the reader typed. */
function LoggedOut() {
  const [isOut, setOut] = useState(false);
  useEffect(() => {
    const notice = () => setOut(true);
    addEventListener(KEY_REFUSED, notice);
    return () => removeEventListener(KEY_REFUSED, notice);
  }, []);
  if (!isOut) return null;
  return (
    <p class="notice bad" role="alert">
      Your credentials have expired or were revoked.{" "}
      {/* Without a valid key it answers a new request for this page with the form to log in. */}
      <button class="btn" type="button" onClick={() => location.reload()}>
        Log in again
      </button>
    </p>
  );
}

/** The server's latest warning about the figures on the page, such as that downsampled traces are missing from them. */
function Warning() {
  const [warning, setWarning] = useState("");
  useEffect(() => {
    const notice = (event: Event) => setWarning((event as CustomEvent<string>).detail);
    addEventListener(WARNED, notice);
    return () => removeEventListener(WARNED, notice);
  }, []);
  if (!warning) return null;
  return (
    <p class="notice bad" role="status">
      {warning}
    </p>
  );
}

/** Links to all pages; where there is little room, behind a button with the name of this one. */
function Pages({ page }: { page: Page }) {
  const place = usePlace();
  const [isOpen, setOpen] = useState(false);
  useEffect(() => setOpen(false), [page]);
  const hasModels = useHasModels(place);
  const name = PAGES.find(([other]) => other === page)?.[1] ?? (page === "service" ? "Service" : "Trace");
  return (
    <nav aria-label="Pages" class={isOpen ? "open" : ""}>
      <button type="button" class="btn pages" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        {name} <span aria-hidden="true">▾</span>
      </button>
      <div>
        {PAGES.filter(([other]) => other !== "models" || hasModels).map(([other, name]) => (
          <a
            key={other}
            href={print(go(place, other))}
            aria-current={other === (page === "service" ? "services" : page) ? "page" : undefined}
          >
            {name}
          </a>
        ))}
      </div>
    </nav>
  );
}

/** The tenant whose spans are asked for. A gateway that sets it leaves the field empty. */
function Tenant({ value }: { value: string }) {
  return (
    <form
      class="field tenant"
      onSubmit={(event) => {
        event.preventDefault();
        adjust({ tenant: String(new FormData(event.currentTarget).get("tenant")).trim() });
      }}
    >
      <input
        key={value}
        name="tenant"
        defaultValue={value}
        aria-label="Tenant"
        placeholder="Tenant"
        spellcheck={false}
        autocomplete="off"
        onBlur={(event) => event.currentTarget.form?.requestSubmit()}
      />
    </form>
  );
}

function focusMain(event: Event) {
  event.preventDefault();
  document.getElementById("main")?.focus();
}

const draw = () => render(<Frame />, document.getElementById("root") as HTMLElement);
// Wait for the view. A picture of the frame without it would only delay the first picture with it.
if (FIRST[here().page]) draw();
else loadMore().then(draw, draw);
