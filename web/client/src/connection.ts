// The chat connection, with the workarounds for wukongimjssdk. It uses only members that the SDK declares as public.

import type * as wk from "wukongimjssdk";
import { type Channel, type Message, SYSTEM, newId } from "./conversation.js";
import { parseJson, utf8 } from "./encoding.js";
import { ChatError, isTemporary } from "./errors.js";
import { ACK_TIMEOUT_MS, RETRY_DELAY_MS } from "./limits.js";

/** The module `wukongimjssdk`, or the global `wk` of its UMD build. */
export type Sdk = typeof wk;

/** While "connecting", the client retries by itself. It is "offline" after a kick or a rejected login. */
export type Status = "online" | "connecting" | "offline";

export interface ConnectionHandler {
  /** Returns the token for a login. Without one, the login is tried again later. */
  token(): Promise<string | undefined>;
  /** `error` is set if the server has rejected a login. */
  onStatus(error?: ChatError): void;
  /** Gets each stored message that arrives, or that the app has sent with the SDK's own methods. */
  onMessage(channel: Channel, message: Message): void;
  onCommand(channel: Channel, from: string, payload: unknown): void;
  onEvent(type: string, data: any): void;
}

const SUCCESS = 1;
const HINT_MESSAGE_ID = "0";

export const fromSdkChannel = ({ channelID, channelType }: Pick<wk.Channel, "channelID" | "channelType">): Channel => ({
  id: channelID || SYSTEM,
  type: channelType,
});

const noResponse = () => new ChatError("no_response", "The chat server did not respond. Check the connection.");
const rejection = (code: number) => new ChatError(code, `The chat server responded with reason code ${code}.`);

export class Connection {
  status: Status = "offline";
  readonly deviceId = newId();

  private readonly im: wk.WKSDK;
  private readonly proto: wk.IProto;
  /** The requests that wait for a response, by the key of that response. */
  private readonly waiters = new Map<string, { resolve(response: any): void; reject(error: ChatError): void }>();
  /** The unacknowledged messages of `chatManager.send`, by client seq. */
  private readonly sdkSends = new Map<number, wk.Message>();
  private login?: Promise<void>;
  /** Whether the server has offered `mark_read` since the last login. */
  private canMarkRead = false;
  /** Increases with each login attempt and each disconnect, which cancels an attempt that waits for its token. */
  private attempt = 0;
  private retryTimer?: ReturnType<typeof setTimeout>;

  constructor(
    private readonly sdk: Sdk,
    addr: string,
    uid: string,
    private readonly handler: ConnectionHandler,
  ) {
    this.im = sdk.WKSDK.shared();
    const { config, connectManager, chatManager, eventManager } = this.im;
    this.proto = config.proto;
    config.uid = uid;
    config.proto = { encode: (packet) => this.encode(packet), decode: (bytes) => this.decode(bytes) };
    config.provider.connectAddrCallback = async (connect) => {
      const attempt = ++this.attempt;
      // The SDK does not report that it has dropped a connection after a heartbeat timeout.
      if (this.status !== "connecting") this.setStatus("connecting");
      const token = await handler.token();
      if (attempt !== this.attempt) return;
      if (token === undefined) return this.retryLater();
      config.token = token;
      try {
        connect(addr);
      } catch {
        this.disconnect(new ChatError("no_response", `Cannot open ${addr}. A page with TLS needs a wss:// address.`));
      }
    };
    connectManager.addConnectStatusListener(this.onStatus);
    chatManager.addMessageListener(this.onMessage);
    chatManager.addCMDListener(this.onMessage);
    chatManager.addMessageStatusListener(this.onSendAck);
    eventManager.addEventListener(this.onEvent);
  }

  async connect() {
    if (this.status === "online") return;
    if (this.status === "offline") this.im.connect();
    await (this.login ??= this.wait<void>("login").finally(() => (this.login = undefined)));
  }

  disconnect(error?: ChatError) {
    this.stopSdk();
    this.setStatus("offline", error);
  }

  /** Disconnects and releases the SDK, which is a singleton. */
  close() {
    this.disconnect();
    const { config, connectManager, chatManager, eventManager, conversationManager } = this.im;
    config.proto = this.proto;
    connectManager.removeConnectStatusListener(this.onStatus);
    chatManager.removeMessageListener(this.onMessage);
    chatManager.removeCMDListener(this.onMessage);
    chatManager.removeMessageStatusListener(this.onSendAck);
    eventManager.removeEventListener(this.onEvent);
    // The next user must neither send nor see this user's messages.
    this.sdkSends.forEach((_, clientSeq) => chatManager.deleteMessageFromSendingQueue(clientSeq));
    conversationManager.conversations = [];
    this.im.channelManager.channelInfocacheMap = {};
    this.im.channelManager.subscribeCacheMap.clear();
    this.im.reminderManager.reminders = [];
  }

  /** Bypasses the SDK's queues, which send before the login, and resend the tenth message before the second. */
  async send({ id, type }: Channel, payload: unknown, clientMsgNo: string, isCommand = false) {
    const packet = Object.assign(new this.sdk.SendPacket(), {
      setting: new this.sdk.Setting(),
      clientSeq: this.im.chatManager.getClientSeq(),
      clientMsgNo,
      channelID: id,
      channelType: type,
      payload: utf8(JSON.stringify(payload)),
      reddot: !isCommand,
      noPersist: isCommand,
      syncOnce: isCommand,
    });
    const ack = await this.request<wk.SendackPacket>(`send ${packet.clientSeq}`, () => this.encode(packet));
    return { seq: ack.messageSeq, id: ack.messageID.toString() };
  }

  /**
   * Subscribes or unsubscribes. The SDK's `onSubscribe` matches acknowledgments by channel. If it is called before an
   * unsubscribe is acknowledged, it reports success and subscribes to nothing.
   */
  async setSubscribed({ id, type }: Channel, isSubscribed: boolean) {
    const action = this.sdk.SubscribeAction[isSubscribed ? "subscribe" : "unsubscribe"];
    const fields = { setting: 0, clientMsgNo: newId(), channelID: id, channelType: type, action };
    await this.request(`sub ${fields.clientMsgNo}`, () => this.encode(Object.assign(new this.sdk.SubPacket(), fields)));
  }

  /** Asks for the hints of a topic. */
  async enableHints(topic: string) {
    await this.request(`event ${topic}.ready`, () => this.encodeEvent("", `${topic}.enable`, { enabled: true }));
  }

  /** Marks messages as read if the server offers that. After a failure, it returns false until the next login. */
  async tryMarkRead({ id, type }: Channel, seq: number) {
    if (!this.canMarkRead) return false;
    const requestId = newId();
    const data = { channel_id: id, channel_type: type, message_seq: seq };
    try {
      await this.request(`read ${requestId}`, () => this.encodeEvent(requestId, "mark_read", data));
      return true;
    } catch {
      this.canMarkRead = false;
      return false;
    }
  }

  /** SDK 1.3.5 cannot encode an EVENT. `id` and `type` must be shorter than 256 bytes. */
  private encodeEvent(id: string, type: string, data: object) {
    const texts = [id, type].map(utf8).flatMap((text) => [0, text.length, ...text]);
    const timestamp = new Uint8Array(8);
    const body = [...texts, ...timestamp, ...utf8(JSON.stringify(data))];
    const length = [];
    for (let rest = body.length; rest > 0; rest >>= 7) length.push((rest & 0x7f) | (rest > 0x7f ? 0x80 : 0));
    return Uint8Array.from([this.sdk.PacketType.Event << 4, ...length, ...body]);
  }

  private request<T>(key: string, encode: () => Uint8Array) {
    if (this.status !== "online") throw noResponse();
    this.im.connectManager.send(encode());
    return this.wait<T>(key);
  }

  private wait<T>(key: string) {
    const timer = setTimeout(() => this.waiters.get(key)?.reject(noResponse()), ACK_TIMEOUT_MS);
    return new Promise<T>((resolve, reject) => this.waiters.set(key, { resolve, reject })).finally(() => {
      clearTimeout(timer);
      this.waiters.delete(key);
    });
  }

  private settle(key: string, ack = { reasonCode: SUCCESS }) {
    if (ack.reasonCode === SUCCESS) this.waiters.get(key)?.resolve(ack);
    else this.waiters.get(key)?.reject(rejection(ack.reasonCode));
  }

  private stopSdk() {
    this.attempt += 1;
    clearTimeout(this.retryTimer);
    this.im.disconnect();
    // If the SDK was waiting to reconnect, it keeps this lock, and never reconnects again.
    this.im.connectManager.lockReconnect = false;
  }

  private setStatus(status: Status, error?: ChatError) {
    this.status = status;
    this.canMarkRead = false;
    if (status === "online") this.settle("login");
    else this.waiters.forEach(({ reject }) => reject(error ?? noResponse()));
    this.handler.onStatus(error);
  }

  private readonly onStatus = (status: wk.ConnectStatus, code = 0) => {
    const { Connected, ConnectFail, ConnectKick } = this.sdk.ConnectStatus;
    if (status === ConnectKick) return this.disconnect();
    if (status !== ConnectFail) return this.setStatus(status === Connected ? "online" : "connecting");
    const error = rejection(code);
    if (!isTemporary(error)) return this.disconnect(error);
    // The SDK gives up after every rejection.
    this.retryLater(error);
  };

  private retryLater(error?: ChatError) {
    this.stopSdk();
    this.retryTimer = setTimeout(() => this.im.connect(), RETRY_DELAY_MS);
    this.setStatus("connecting", error);
  }

  private encode(packet: wk.Packet) {
    // The SDK hides its random device ID, which `/session/renew` needs.
    if (packet instanceof this.sdk.ConnectPacket) packet.deviceID = this.deviceId;
    return this.proto.encode(packet);
  }

  private decode(bytes: Uint8Array) {
    const packet = this.proto.decode(bytes);
    if (packet instanceof this.sdk.SubackPacket) this.settle(`sub ${packet.clientMsgNo}`, packet);
    // The SDK ignores a packet without a type.
    return packet instanceof this.sdk.RecvPacket && this.takeUnreadable(packet) ? new this.sdk.Packet() : packet;
  }

  /** Handles a payload that the SDK cannot parse, and returns true. */
  private takeUnreadable(packet: wk.RecvPacket) {
    let payload: Uint8Array = new Uint8Array();
    const parse = (payload: Uint8Array) => new this.sdk.Message({ ...packet, payload } as wk.RecvPacket);
    try {
      payload = this.im.securityManager.decryption(packet.payload);
      if (parse(payload).content.contentObj) return false;
    } catch {
      // SDK 1.3.5 would never acknowledge the message. SDK 1.4 does not throw, but discards the payload.
    }
    this.im.chatManager.sendRecvackPacket(packet);
    this.deliver(parse(new Uint8Array()), parseJson(new TextDecoder().decode(payload)));
    return true;
  }

  private readonly onMessage = (message: wk.Message) => {
    if (message.status === this.sdk.MessageStatus.Wait) this.sdkSends.set(message.clientSeq, message);
    else this.deliver(message, message.content.contentObj);
  };

  private readonly onSendAck = (ack: wk.SendackPacket) => {
    this.settle(`send ${ack.clientSeq}`, ack);
    const sent = this.sdkSends.get(ack.clientSeq);
    this.sdkSends.delete(ack.clientSeq);
    if (!sent || ack.reasonCode !== SUCCESS || !ack.messageSeq) return;
    const stored = { ...sent, messageSeq: ack.messageSeq, messageID: ack.messageID.toString() } as wk.Message;
    this.deliver(stored, parseJson(new TextDecoder().decode(sent.content.encode())));
  };

  private deliver(message: wk.Message, payload: unknown) {
    // Until the hints are enabled, the server sends them as commands. The sync after the login covers these changes.
    if (message.messageID === HINT_MESSAGE_ID) return;
    const [channel, from] = [fromSdkChannel(message.channel), message.fromUID || SYSTEM];
    // Stored commands have their own seqs, which are not positions in the conversation.
    if (message.header.syncOnce || !message.messageSeq) return this.handler.onCommand(channel, from, payload);
    this.handler.onMessage(channel, {
      from,
      clientMsgNo: message.clientMsgNo || message.messageID,
      seq: message.messageSeq,
      id: message.messageID,
      version: 0,
      timestamp: message.timestamp,
      payload,
      hasRedDot: message.header.reddot,
      stream: message.setting.streamOn ? "open" : undefined,
    });
  }

  private readonly onEvent = ({ id, type, dataJson }: wk.WKEvent) => {
    if (type === "mark_read.result") return this.settle(`read ${id}`, { reasonCode: dataJson.reason_code });
    if (type === "read_receipts.ready") this.canMarkRead = dataJson.mark_read === true;
    this.settle(`event ${type}`);
    this.handler.onEvent(type, Object(dataJson));
  };
}
