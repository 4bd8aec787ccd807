// The Plugins page: status, output and configuration of the plugins on one node.

import { useState } from "preact/hooks";
import type { ConfigField, Plugin, PluginFile } from "../../../api-types";
import { REFRESH_MS, get, post, useLoad } from "../api";
import { number, time } from "../format";
import { t } from "../i18n";
import { type PageProps, go } from "../route";
import { Action, Badge, Card, Heading, Loaded, NodeSelect, Note, Properties, usePermission } from "../ui";

type Config = Record<string, string | number | boolean | null>;

const RUNNING = 1;

/** Edits a plugin's configuration. The server masks secrets, and keeps a secret unchanged if the mask is sent back. */
function ConfigForm({
  plugin: { no, node_id, config: stored, config_template },
  reload,
}: {
  plugin: Plugin;
  reload(): void;
}) {
  const [edits, setEdits] = useState<Config>({});
  const fields = config_template?.fields ?? [];
  const values = { ...stored, ...edits };
  async function save() {
    const typed = ({ name, type }: ConfigField) =>
      type !== "number" ? values[name] : (values[name] ?? "") === "" ? null : Number(values[name]);
    await post(`/pluginconfig/${encodeURIComponent(no)}`, {
      node_id,
      config: Object.fromEntries(fields.map((f) => [f.name, typed(f)])),
    });
    reload();
    return t("Saved");
  }
  function input({ name, type }: ConfigField) {
    if (type === "bool")
      return (
        <input
          type="checkbox"
          checked={!!values[name]}
          onChange={(e) => setEdits({ ...edits, [name]: e.currentTarget.checked })}
        />
      );
    const text = {
      value: String(values[name] ?? ""),
      onInput: (e: Event) => setEdits({ ...edits, [name]: (e.target as HTMLInputElement).value }),
    };
    if (type === "secret") return <input type="password" autocomplete="new-password" {...text} />;
    return type === "number" ? <input type="number" step="any" {...text} /> : <input {...text} />;
  }
  if (!fields.length) return null;
  return (
    <>
      {fields.map((field) => (
        <label>
          {field.label || field.name} {input(field)}
        </label>
      ))}
      <Action resource="plugins" run={save}>
        {t("Save")}
      </Action>
    </>
  );
}

/**
 * Shows one plugin. `file` is undefined if the plugin was started manually, and `plugin` is undefined if the process
 * never registered.
 */
function PluginCard({ plugin, file, reload }: { plugin?: Plugin; file?: PluginFile; reload(): void }) {
  const mayReadOutput = usePermission("messages:r");
  const state =
    plugin?.status === RUNNING ? (
      <Badge tone="good">{t("running")}</Badge>
    ) : file?.running ? (
      <Badge tone="warn">{t("starting")}</Badge>
    ) : (
      <Badge tone="bad">{t("not running")}</Badge>
    );
  const properties: [string, string | undefined][] = [
    [t("File"), file?.name],
    [t("Version"), plugin?.version],
    [t("Methods"), plugin?.methods?.join(", ")],
    [t("Start count"), file && number(file.starts)],
    [t("Last error"), file?.last_error],
  ];
  return (
    <Card title={plugin?.no ?? file!.name} tools={state}>
      <div class="columns">
        <div>
          <Properties items={properties.filter(([, value]) => value)} />
          {plugin && <ConfigForm plugin={plugin} reload={reload} />}
        </div>
        {file?.output.length ? (
          <pre class="output" tabIndex={0}>
            {file.output.map((line) => `${time(line.at_ms)}  ${line.text}`).join("\n")}
          </pre>
        ) : (
          <Note>{mayReadOutput ? t("No output.") : t("The output requires the permission messages:r.")}</Note>
        )}
      </div>
    </Card>
  );
}

export function Plugins({ query: { node_id } }: PageProps) {
  const loading = useLoad(
    () => Promise.all([get<Plugin[]>("/plugins", { node_id }), get<PluginFile[]>("/plugin/files", { node_id })]),
    [node_id],
    REFRESH_MS,
  );
  return (
    <>
      <Heading title={t("Plugins")}>
        <NodeSelect value={node_id} defaultLabel={t("This node")} onSelect={(node_id) => go("plugins", { node_id })} />
      </Heading>
      <Loaded from={loading}>
        {([plugins, files]) => (
          <>
            {plugins.map((plugin) => (
              <PluginCard
                key={plugin.no}
                plugin={plugin}
                file={files.find(({ name }) => name === plugin.name)}
                reload={loading.reload}
              />
            ))}
            {files
              .filter((file) => !plugins.some(({ name }) => name === file.name))
              .map((file) => (
                <PluginCard key={file.name} file={file} reload={loading.reload} />
              ))}
          </>
        )}
      </Loaded>
      <Note>
        {t("To install a plugin, put its executable .wkp file in plugin.dir. The server starts it automatically.")}
      </Note>
    </>
  );
}
