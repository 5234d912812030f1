// The menu with which a reader copies or saves what a view shows: as link, SQL, curl command, notebook cell, rule or file.

import { useState } from "preact/hooks";
import { problemText } from "../ask/api.ts";
import { loadMore } from "../later.tsx";
import { linkHere } from "../place.ts";
import { writeClipboard } from "./clipboard.ts";

/** The label, format and file extension. Arrow is a stream, whereas `.arrow` would mean its file format. */
const FILES = [
  ["CSV", "csv", "csv"],
  ["Parquet", "parquet", "parquet"],
  ["Arrow", "arrow", "arrows"],
] as const;

interface Props {
  /** The statement for what is shown, or with `isWhole` for all of it. */
  statement: (isWhole: boolean) => string | Promise<string>;
  /** The view's question as a rule file, if it can be one. */
  rule?: () => string | Promise<string>;
  /** The table as Markdown, if the view shows more than the rows of the statement. */
  markdown?: () => string;
  /** The name of the file when the reader downloads it. */
  name?: string;
}

export function Take({ statement, rule, markdown, name = "spans" }: Props) {
  const [said, say] = useState("");
  const ways: [string, () => string | Promise<string>][] = [
    ["SQL", () => statement(true)],
    ["curl", async () => (await loadMore()).sqlCommand(await statement(true))],
    ["Markdown", markdown ?? (async () => (await loadMore()).markdown(await statement(false)))],
    ["notebook cell", async () => (await loadMore()).notebookCell(await statement(true))],
  ];
  if (rule) ways.push(["rule", rule]);
  const copy = async (what: string, text: () => string | Promise<string>) => {
    try {
      await writeClipboard(await text());
      say(`${what} copied`);
    } catch (error) {
      say(`Not copied: ${error instanceof DOMException ? "the browser denied clipboard access" : problemText(error)}`);
    }
  };
  const save = async (format: (typeof FILES)[number][1], extension: string) => {
    try {
      await (await loadMore()).download(await statement(true), format, `${name}.${extension}`);
      say("");
    } catch (error) {
      say(problemText(error));
    }
  };
  return (
    <div class="take">
      <span class="quiet" role="status">
        {said}
      </span>
      <span class="quiet">Copy as</span>
      <button
        class="link"
        type="button"
        title="Copy with an absolute time range. Shift+click keeps it relative"
        onClick={({ shiftKey }) => copy("link", () => linkHere(shiftKey))}
      >
        link
      </button>
      {ways.map(([what, text]) => (
        <button key={what} class="link" type="button" onClick={() => copy(what, text)}>
          {what}
        </button>
      ))}
      <span class="quiet">Export</span>
      {FILES.map(([name, format, extension]) => (
        <button key={name} class="link" type="button" onClick={() => save(format, extension)}>
          {name}
        </button>
      ))}
    </div>
  );
}
