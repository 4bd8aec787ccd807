// Translation. UI strings are written in English where they are used; a string missing from zh.ts is a type error.

import { zh } from "./zh";

export type Phrase = keyof typeof zh;

export const isChinese = (localStorage.getItem("language") ?? navigator.language).startsWith("zh");
export const locale = isChinese ? "zh-CN" : "en-GB";

export function switchLanguage() {
  localStorage.setItem("language", isChinese ? "en" : "zh");
  location.reload();
}

/** Translates a phrase into the current language and replaces {0}, {1} and so on with `values`. */
export function t(phrase: Phrase, ...values: (string | number)[]): string {
  return (isChinese ? zh[phrase] : phrase).replace(/\{(\d)\}/g, (_, n) => String(values[n]));
}
