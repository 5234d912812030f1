// The frame of all pages, and the view that the URL names.

import { type ComponentType, render } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { WARNED } from "./ask/api.ts";
import { useKeys } from "./keys.ts";
import { loadMore, Outdated, useMore } from "./later.tsx";
import { hasEnded, identity, LOGIN_ENDED, logOut, namedTenants, watchLogin } from "./login.ts";
import { remembered } from "./memory.ts";
import { useHasModels } from "./models/present.ts";
import { GoTo } from "./parts/goto.tsx";
import { Menu } from "./parts/menu.tsx";
import { TimeRange } from "./parts/range.tsx";
import { adjust, enter, place as here, usePlace } from "./place.ts";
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
  ["usage", "Usage"],
  ["engine", "Engine"],
  // It is the last, because it appears only after an answer of the server and must not move the others.
  ["models", "Models"],
];

applyTheme();

function Frame() {
  const place = usePlace();
  const { tenant = "" } = place.params;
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
        <Pages key={`pages ${tenant}`} page={place.page} />
        <span class="grow" />
        <GoTo key={`goto ${tenant}`} />
        {settings.multitenancy && (tenant !== "" || namedTenants().length !== 1) && <Tenant value={tenant} />}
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
        <Account />
      </header>
      {/* The key discards everything that was loaded for another tenant. */}
      <main key={`main ${tenant}`} id="main" tabIndex={-1}>
        <Warning key={[place.page, place.trace, ...["from", "to", "q"].map((name) => place.params[name])].join()} />
        {View && <View />}
        {(!View || isHelpOpen) && problem && <Outdated />}
      </main>
      {isHelpOpen && more && <more.Help close={() => setHelpOpen(false)} />}
    </>
  );
}

/** The button for saved views. Its menu is loaded when it first opens. */
function Saved() {
  const [isOpen, setOpen] = useState(false);
  const { more, problem } = useMore(isOpen);
  return (
    <Menu kind="saved" name="Views" toggled={setOpen}>
      {(close) =>
        more ? (
          <more.SavedMenu close={close} />
        ) : (
          problem && (
            <div class="card menu">
              <Outdated />
            </div>
          )
        )
      }
    </Menu>
  );
}

function Account() {
  if (!identity?.id) return null;
  const { name, rights } = identity;
  return (
    <Menu kind="saved account" name={<span>{name}</span>}>
      {() => (
        <div class="card menu" tabIndex={-1}>
          <p>
            Logged in as <b>{name}</b>
          </p>
          {settings.multitenancy && <p class="quiet">Tenants: {identity?.tenants.join(", ")}</p>}
          <p class="quiet">Permissions: {rights.join(", ")}</p>
          <button class="link" type="button" onClick={logOut}>
            Log out
          </button>
        </div>
      )}
    </Menu>
  );
}

/** Takes the place of the whole page. The address keeps the query. */
function LoggedOut() {
  return (
    <main>
      <section class="card empty" role="alert">
        <h1>Your login has ended</h1>
        <p>You have logged out, or your credentials have expired or were revoked.</p>
        {/* Without a valid key, the server answers a new request for this page with the login form. */}
        <button class="btn main" type="button" onClick={() => location.reload()}>
          Log in again
        </button>
      </section>
    </main>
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
  // The effects of a view run later, and may set a more specific title.
  useLayoutEffect(() => {
    document.title = page === "home" ? "Skein" : `${name} · Skein`;
  }, [page]);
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
        list="tenants"
        defaultValue={value}
        aria-label="Tenant"
        placeholder="Tenant"
        spellcheck={false}
        autocomplete="off"
        onBlur={(event) => event.currentTarget.form?.requestSubmit()}
      />
      <datalist id="tenants">
        {namedTenants().map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </form>
  );
}

function focusMain(event: Event) {
  event.preventDefault();
  document.getElementById("main")?.focus();
}

function draw() {
  render(hasEnded ? <LoggedOut /> : <Frame />, document.getElementById("root") as HTMLElement);
  if (hasEnded) document.title = "Skein";
}

addEventListener(LOGIN_ENDED, draw);
// Wait for the view too. A picture of the frame without it would only delay the first picture with it.
Promise.allSettled([watchLogin(), FIRST[here().page] || loadMore()]).then(() => {
  enter();
  // An address without a time zone has that of the reader. SQL needs one tenant, so one of several is chosen.
  const { tz = remembered("tz"), tenant = namedTenants().length > 1 ? namedTenants()[0] : "" } = here().params;
  adjust({ tz, tenant: settings.multitenancy ? tenant : (here().params.tenant ?? "") });
  draw();
});
