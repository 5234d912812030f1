// The first script of a trace's page. It asks for the spans, so that the server looks for them while the browser
// loads the other scripts.

import { requestRows } from "./ask/request.ts";
import { spansStatement } from "./trace/statement.ts";
import { parse } from "./url.ts";

const statement = spansStatement(parse(new URL(location.href)).trace);
const stop = new AbortController();
const answer = requestRows(statement, stop.signal);
// The view shows the error.
answer.catch(() => {});
globalThis.earlyStatement = { statement, stop, answer };
