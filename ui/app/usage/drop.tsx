// The ingestion rule that would drop a row of the Usage page, and what it would save.

import { useEffect, useRef } from "preact/hooks";
import { type Row, sql } from "../ask/api.ts";
import { tenant } from "../ask/request.ts";
import { useKeys } from "../keys.ts";
import { Copy } from "../parts/copy.tsx";
import { LoadStatus, useLoad } from "../parts/load.tsx";
import { bytes } from "../parts/progress.tsx";
import { settings } from "../settings.ts";
import { count, percent, type Range } from "../time.ts";
import { overridesWith, trialStatement } from "./statements.ts";

interface Props {
  name: string;
  rule: string;
  within: Range;
  close: () => void;
}

export function DropRule({ name, rule, within, close }: Props) {
  const load = useLoad((signal) => sql(trialStatement(rule, within), signal), [rule, within]);
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => heading.current?.focus(), []);
  useKeys({ Escape: close });
  const file = overridesWith(rule, settings.multitenancy ? tenant() || "TENANT" : "single-tenant");
  return (
    <section class="card drop-rule" aria-label="Rule">
      <div class="facts-bar">
        <h2 ref={heading} tabIndex={-1}>
          Drop <b>{name}</b> at ingestion
        </h2>
        <span class="grow" />
        <Copy text={file} what="rule">
          Copy rule
        </Copy>
        <button class="btn" type="button" onClick={close}>
          Close
        </button>
      </div>
      <pre>{file}</pre>
      <LoadStatus load={load} text="Trying the rule on stored spans…" />
      {load.data?.[0] && <Effect row={load.data[0]} />}
      <p class="hint">
        Add the rule to the tenant's entry in the overrides file. It applies to new spans only. A new entry replaces the
        default limits, so repeat those that the tenant needs.
      </p>
    </section>
  );
}

function Effect({ row }: { row: Row }) {
  const saved = Math.max(0, Number(row.saved_bytes));
  const orphans = Number(row.orphaned_spans);
  return (
    <div role="status">
      <p>
        In this time range it would save about <b>{bytes(saved)}</b> (
        {percent(saved / Math.max(1, Number(row.stored_bytes)))}), in {count(Number(row.matched_spans))} spans.
      </p>
      {orphans > 0 && <p class="errors">It would leave {count(orphans)} spans without a parent.</p>}
    </div>
  );
}
