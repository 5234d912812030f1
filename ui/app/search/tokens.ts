// TraceQL and SQL in pieces, for colours. Whether a query is right, only the server knows.

export interface Token {
  kind: "text" | "number" | "name" | "operator" | "space" | "word";
  text: string;
  start: number;
}

const PIECES: [Token["kind"], RegExp][] = [
  ["space", /\s+/y],
  ["text", /"(?:[^"\\]|\\.)*"?|`[^`]*`?/y],
  // Names may have quoted parts: `span."a b".c`.
  ["name", /[A-Za-z_.](?:[\w.\-/:]|"(?:[^"\\]|\\.)*"?)*/y],
  ["number", /-?\d[\w.]*/y],
  ["operator", /&&|\|\||&?(?:>>|<<)|&?~|!?=~?|!~|!?[<>]=?|[{}()|,+\-*/%^]|[\s\S]/y],
];

/** Reserved words of SQL; functions and types are names. */
const SQL_WORDS =
  /^(select|from|where|group|order|by|having|limit|offset|as|and|or|not|in|is|null|between|like|ilike|case|when|then|else|end|join|left|right|full|inner|outer|cross|on|using|with|union|all|distinct|filter|over|partition|interval|timestamp|asc|desc|nulls|first|last|explain|analyze|show|tables|columns|true|false|exists|rows|range)$/i;

const SQL_PIECES: [Token["kind"], RegExp][] = [
  ["space", /\s+|--[^\n]*|\/\*[\s\S]*?(?:\*\/|$)/y],
  ["text", /'(?:[^']|'')*'?/y],
  ["name", /\$?[A-Za-z_][\w$]*|"(?:[^"]|"")*"?/y],
  ["number", /\d[\w.]*/y],
  ["operator", /[\s\S]/y],
];

export function sqlTokens(statement: string): Token[] {
  return cut(statement, SQL_PIECES).map((token) =>
    token.kind === "name" && SQL_WORDS.test(token.text) ? { ...token, kind: "word" } : token,
  );
}

export function tokens(query: string): Token[] {
  return cut(query, PIECES);
}

function cut(query: string, pieces: [Token["kind"], RegExp][]): Token[] {
  const found: Token[] = [];
  for (let at = 0; at < query.length;) {
    for (const [kind, piece] of pieces) {
      piece.lastIndex = at;
      const text = piece.exec(query)?.[0];
      if (text) {
        found.push({ kind, text, start: at });
        at += text.length;
        break;
      }
    }
  }
  return found;
}

/** The attributes that a query names, in its order. */
export function attributesOf(query: string): string[] {
  const names = tokens(query).filter(({ kind, text }) => kind === "name" && /^(span|resource)\../.test(text));
  return [...new Set(names.map(({ text }) => text.replaceAll('"', "")))];
}
