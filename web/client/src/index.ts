export type * as Api from "./api-types.js";
export { ChatClient, type Options } from "./client.js";
export type { Sdk, Status } from "./connection.js";
export type { Channel, Conversation, Message, Reactions, Settings } from "./conversation.js";
export { GROUP, PERSON, SYSTEM } from "./conversation.js";
export { jwtClaims } from "./encoding.js";
export { ChatError, errorCode } from "./errors.js";
export { isMuted } from "./settings.js";
