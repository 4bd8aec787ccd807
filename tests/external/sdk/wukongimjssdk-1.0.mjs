// Re-exports wukongimjssdk 1.0 with the export names of version 1.3, so that driver.mjs works with both.

export * from "wukongimjssdk-1.0/lib/sdk";
export { Setting } from "wukongimjssdk-1.0/lib/proto";
