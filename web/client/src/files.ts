// Uploads attachments and avatars directly to the bucket.

import type { UploadResponse } from "./api-types.js";
import { type ClientApi, channelFields } from "./api.js";
import type { Channel } from "./conversation.js";
import { ChatError } from "./errors.js";
import { API_ATTEMPTS_MAX, API_RETRY_DELAY_MS } from "./limits.js";

export interface UploadOptions {
  /** Gets the uploaded fraction, from 0 to 1. Only browsers report it. */
  onProgress?: (fraction: number) => void;
  /** Cancels the upload, which then fails with the signal's reason. */
  signal?: AbortSignal;
}

/** The object exists, so an earlier attempt has succeeded. */
const PRECONDITION_FAILED = 412;

export class Files {
  constructor(private readonly api: ClientApi) {}

  /** Returns the file's link. It works as soon as this user has sent a message with it to `channel`. */
  upload(channel: Channel, file: Blob & { name?: string }, options: UploadOptions = {}) {
    return this.store({ ...channelFields(channel), name: file.name }, file, options);
  }

  /** Returns a link for the `avatar` of `group`, or else of the user. */
  uploadAvatar(image: Blob, group?: Channel) {
    return this.store({ ...(group && channelFields(group)), avatar: true }, image, {});
  }

  private async store(fields: object, file: Blob, options: UploadOptions) {
    const body = { ...fields, size: file.size, content_type: file.type || "application/octet-stream" };
    const { data } = await this.api.call("/file/upload", body);
    for (let attempt = 1; ; attempt++) {
      const status = options.signal?.aborted ? 0 : await put(data, file, options);
      options.signal?.throwIfAborted();
      if ((status >= 200 && status < 300) || status === PRECONDITION_FAILED) return data.url;
      if ((status > 0 && status < 500) || attempt === API_ATTEMPTS_MAX) {
        const problem = status ? `responded with status ${status}` : "is unreachable, or its CORS rules forbid PUT";
        throw new ChatError("upload_failed", `The bucket at ${new URL(data.upload_url).origin} ${problem}.`);
      }
      await new Promise((resolve) => setTimeout(resolve, API_RETRY_DELAY_MS));
    }
  }
}

/** Returns the HTTP status, or 0 without a response. `fetch` cannot report the progress of an upload. */
async function put({ upload_url, headers, expires_in }: UploadResponse, body: Blob, options: UploadOptions) {
  const { onProgress, signal } = options;
  if (!globalThis.XMLHttpRequest) {
    return (await fetch(upload_url, { method: "PUT", headers, body, signal }).catch(() => undefined))?.status ?? 0;
  }
  const request = new XMLHttpRequest();
  request.open("PUT", upload_url);
  request.timeout = expires_in * 1000;
  Object.entries(headers).forEach(([name, value]) => request.setRequestHeader(name, value));
  request.upload.onprogress = ({ loaded }) => onProgress?.(loaded / body.size);
  signal?.addEventListener("abort", () => request.abort());
  request.send(body);
  await new Promise((resolve) => (request.onloadend = resolve));
  return request.status;
}
