// Where the reader is stands behind the # of the address, so every view can be linked to and gone back to.

import { useLayoutEffect, useState } from "preact/hooks";
import { type Query, withQuery } from "./api";

export interface Routed {
  query: Record<string, string | undefined>;
}

export const href = (page: string, query?: Query) => withQuery(`#/${page}`, query);
export const go = (page: string, query?: Query) => location.assign(href(page, query));

export function useRoute(): Routed & { page: string } {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const follow = () => setHash(location.hash);
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  const [page, query] = hash.slice(2).split("?");
  return { page: page || "start", query: Object.fromEntries(new URLSearchParams(query)) };
}
