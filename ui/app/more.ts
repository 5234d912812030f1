// The views that the first page does not need. They are one file, which is loaded when one of them is
// opened.

import type { ComponentType } from "preact";
import modelsSheet from "./models/models.css";
import moreSheet from "./more.css";
import rulesSheet from "./rules/rules.css";
import detailsSheet from "./trace/details.css";
import type { Page } from "./url.ts";
import usageSheet from "./usage/usage.css";
import { Engine } from "./views/engine.tsx";
import { Live } from "./views/live.tsx";
import { Metrics } from "./views/metrics.tsx";
import { Models } from "./views/models.tsx";
import { Rules } from "./views/rules.tsx";
import { ServiceView } from "./views/service.tsx";
import { Services } from "./views/services.tsx";
import { Sql } from "./views/sql.tsx";
import { TraceView } from "./views/trace.tsx";
import { Usage } from "./views/usage.tsx";
import viewsSheet from "./views.css";

export const VIEWS: Partial<Record<Page, ComponentType>> = {
  trace: TraceView,
  metrics: Metrics,
  services: Services,
  service: ServiceView,
  live: Live,
  sql: Sql,
  rules: Rules,
  usage: Usage,
  engine: Engine,
  models: Models,
};

// The styles of these views come with their script. The page's policy forbids style elements, but not adopted sheets.
for (const text of [viewsSheet, moreSheet, detailsSheet, modelsSheet, rulesSheet, usageSheet]) {
  const sheet = new CSSStyleSheet();
  sheet.replaceSync(text);
  document.adoptedStyleSheets.push(sheet);
}

export { download } from "./ask/files.ts";
// Parts of the frame, Home and Search that most visits do not show.
export { FlameOfMany } from "./flame/many.tsx";
export { Welcome } from "./home/welcome.tsx";
export { OverTime } from "./metrics/plot.tsx";
export { destinations } from "./parts/destinations.ts";
export { markdown, notebookCell, sqlCommand } from "./parts/formats.ts";
export { Help } from "./parts/help.tsx";
export { RangeMenu } from "./parts/rangemenu.tsx";
export { changesRule, searchRule } from "./parts/rule.ts";
export { SavedMenu } from "./parts/saved.tsx";
export { Alerts } from "./rules/alerts.tsx";
export { Comparison } from "./search/comparison.tsx";
export { textSearch } from "./search/fields.ts";
export { Nothing } from "./search/nothing.tsx";
