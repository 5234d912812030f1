// A long name that wraps at its slashes and dots. Cut in the middle, two paths would look the same.

/** Senders choose names, so they can have any length. */
const LETTERS_MAX = 200;

export function Name({ text }: { text: string }) {
  const shown = text.length > LETTERS_MAX ? `${text.slice(0, LETTERS_MAX)}…` : text;
  return (
    <bdi class="long-name">{shown.split(/(?<=[^\s/.][/.])/).flatMap((piece, at) => [piece, <wbr key={at} />])}</bdi>
  );
}
