// A statement or its rows as text for other programs: Markdown, Python and the shell.

import type { Table } from "@uwdata/flechette";
import { sqlRows } from "../ask/api.ts";
import { tenant } from "../ask/request.ts";
import { settings } from "../settings.ts";
import { Result } from "../sql/result.ts";
import { count } from "../time.ts";

/** Rows of a table that is pasted somewhere. */
const PASTED_MAX = 50;

/** The headings and the first rows as a table of Markdown. `total` is the number of all rows. */
export function markdownTable([names, ...rows]: string[][], total = rows.length): string {
  const line = (cells: string[]) =>
    `| ${cells.map((cell) => cell.replace(/[|\\<]/g, "\\$&").replace(/\r?\n|\r/g, " ")).join(" | ")} |`;
  const table = [names, names.map(() => "---"), ...rows.slice(0, PASTED_MAX)].map(line).join("\n");
  return total > PASTED_MAX ? `${table}\n\nThe first ${PASTED_MAX} of ${count(total)} rows.` : table;
}

/** As in the CSV of PostgreSQL, null is nothing and the empty string is `""`. */
export function markdownCell(text: string | null): string {
  return text === "" ? '""' : (text ?? "");
}

export async function markdown(statement: string): Promise<string> {
  const tables: Table[] = [];
  let total = 0;
  await sqlRows(statement, (table) => {
    if (total < PASTED_MAX) tables.push(table);
    total += table.numRows;
  });
  const result = new Result(tables);
  const rows = Array.from({ length: Math.min(total, PASTED_MAX) }, (_, row) =>
    result.names.map((_, column) => markdownCell(result.text(row, column))),
  );
  return markdownTable([result.names.map((name, at) => (result.hasZone(at) ? `${name} (UTC)` : name)), ...rows], total);
}

export function notebookCell(statement: string): string {
  // A quote before another one, or before the closing ones, could end Python's string.
  return `server.sql("""${statement.replace(/\\|"(?="|$)/g, "\\$&")}""").to_pandas()`;
}

/** A text that a shell takes as one word. */
export function shellText(text: string): string {
  return `'${text.replaceAll("'", `'\\''`)}'`;
}

/** The command that asks the API as this page does. */
export function curl(path: string, options: string): string {
  const header = tenant() ? ` -H ${shellText(`X-Scope-OrgID: ${tenant()}`)}` : "";
  return `curl ${location.origin}${settings.api_prefix}${path}${header} ${options}`;
}

export function sqlCommand(statement: string): string {
  return curl("/api/sql", `-H 'Accept: text/csv' -d ${shellText(statement)}`);
}
