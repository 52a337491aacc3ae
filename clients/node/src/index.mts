// Both module systems load one copy of the code, so that `instanceof Reject` holds across them.
export * from "./index.js";
