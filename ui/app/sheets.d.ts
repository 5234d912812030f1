// `build.mjs` gives a script the text of each style sheet that it imports.
declare module "*.css" {
  const text: string;
  export default text;
}
