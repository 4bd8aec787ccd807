// Version 1.0 of the package under the names by which driver.mjs knows version 1.3.

export * from "wukongimjssdk-1.0/lib/sdk";
export { Setting } from "wukongimjssdk-1.0/lib/proto";
