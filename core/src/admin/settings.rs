//! The API calls that read and change a setting group.

use crate::api::{ChangeSettings, ReadSettings, SettingsPage};
use crate::call::rows::Scan;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::Refusal;
use crate::store::keys;
use crate::tables::Command;
use crate::tables::settings::{self, SettingRow};
use crate::tables::table;
use alloc::vec::Vec;
use wukong_proto::Text;

impl Execute for ChangeSettings {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        env.propose(env.slot_of(&self.group), Command::Settings(self))?.then_respond(())
    }
}

impl Execute for ReadSettings {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.group)?;
        env.load(table::setting_version::get(slot, &self.group)).then(move |env, row| {
            let version = row.map_or(0, |counter| counter.value);
            if self.known_version == Some(version) {
                return respond(SettingsPage { version, values: Vec::new(), more: false });
            }
            env.led_slot(slot)?;
            let key = |name: &[u8]| keys::setting(slot, &self.group, name);
            let prefix_len = key(&[]).len();
            let after = self.after.as_ref().map(|name| key(name.as_bytes()));
            let rows_max = env.ctx.config.page_sizes.rows;
            let bytes_max = settings::VALUE_BYTES_MAX as u32;
            // No UTF-8 text starts with 0xff.
            let scan = Scan { range: (key(&[]), key(&[0xff])), rows_max, bytes_max }.after(after);
            env.load((scan, table::setting_version::get(slot, &self.group))).then(move |_, (page, row)| {
                if row.map_or(0, |counter| counter.value) != version {
                    return Err(Refusal::Busy);
                }
                let rows = page.decode::<_, SettingRow>(|key| Text::try_from(key.slice(prefix_len..)).ok())?;
                let values = rows.into_iter().map(|(name, row)| (name, row.0)).collect();
                respond(SettingsPage { version, values, more: page.next.is_some() })
            })
        })
    }
}
