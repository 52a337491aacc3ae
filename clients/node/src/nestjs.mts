// Both module systems load one copy of the code, so that `Tally` is one injection token.
export * from "./nestjs.js";
