// In the packed package, the generated file replaces the declarations of this module.

export type * from "../../api-types.js";
