// Settings, saved views and latest queries of the reader, kept by the browser. The server keeps nothing.

const PREFIX = "skein.";

/** A browser may refuse to keep anything; the page works without. */
export function remembered(key: string): string {
  try {
    return localStorage.getItem(PREFIX + key) ?? "";
  } catch {
    return "";
  }
}

/** Returns false if the browser refuses to keep the value. */
export function remember(key: string, value: string): boolean {
  try {
    if (value === "") localStorage.removeItem(PREFIX + key);
    else localStorage.setItem(PREFIX + key, value);
    return true;
  } catch {
    return false;
  }
}
