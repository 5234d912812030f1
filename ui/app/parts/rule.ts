// The question of a view as a rule file, which `ruler.directory` takes as it is.

/** Text as a value of YAML, below a key of a rule. */
export function scalar(text: string): string {
  // Only double quotes can hold control characters.
  if (/[^\n\P{Cc}]/u.test(text)) return JSON.stringify(text);
  if (!text.includes("\n")) return `'${text.replaceAll("'", "''")}'`;
  return `|-\n${text.trim().replace(/^(?=.)/gm, "          ")}`;
}

export function file(alert: string, comment: string, lines: string[]): string {
  const keys = lines.map((line) => `        ${line}\n`).join("");
  return `groups:\n  - name: ${alert.toLowerCase()}\n    rules:\n      # ${comment}\n      - alert: ${alert}\n${keys}`;
}

export function changesRule(): string {
  return file("Incident", "One alert per incident.", ["changes: {}", "window: 30m"]);
}

export function searchRule(query: string): string {
  return file("Matches", "Fires if a trace in the window matches.", [`expr: ${scalar(query)}`, "window: 5m"]);
}
