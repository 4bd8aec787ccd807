//! Reads back, through every node, the writes of the history that no register covers: system accounts and the tokens
//! of simulated devices. The oracles of the history check the results. Only scenarios with registers do this.

use crate::state_machine::SimStateMachine;
use crate::world::{Phase, World};
use wukong_check::history::Call;
use wukong_core::api::{ApiRequest, ApiResponse, QuitDevices, SetToken, SystemUids};
use wukong_proto::Text;

impl<M: SimStateMachine> World<M> {
    /// Starts the reads for the history's call with this index, if it is an acknowledged write.
    pub(super) fn read_back(&mut self, call: usize) {
        let c = &self.history.calls[call];
        if self.phase != Phase::Active || self.scenario.registers.count == 0 || c.response != Some(ApiResponse::Done) {
            return;
        }
        let running = self.running_nodes();
        match c.request.clone() {
            ApiRequest::ChangeSystemUids(_) => {
                running.into_iter().for_each(|n| _ = self.call_at(n, SystemUids.into(), false, Vec::new()));
            }
            ApiRequest::SetToken(SetToken { uid, device_flag, .. }) => {
                self.try_old_token(call, &uid, device_flag, &running);
            }
            ApiRequest::QuitDevices(QuitDevices { uid, flags }) => {
                flags.into_iter().for_each(|flag| self.try_old_token(call, &uid, flag, &running));
            }
            _ => {}
        }
    }

    /// Tries to log in once at each of `nodes` with the token that the call with index `call` has replaced.
    fn try_old_token(&mut self, call: usize, uid: &Text, flag: u8, nodes: &[usize]) {
        let token_of = |c: &Call| match &c.request {
            ApiRequest::SetToken(set) if set.uid == *uid && set.device_flag == flag => Some(set.token.clone()),
            _ => None,
        };
        let new_token = token_of(&self.history.calls[call]);
        let mut earlier = self.history.calls[..call].iter().rev().filter_map(token_of);
        let Some(token) = earlier.find(|token| self.scenario.node.token_auth && Some(token) != new_token.as_ref())
        else {
            return;
        };
        self.try_token_once(uid, flag, &token, nodes);
        nodes.iter().for_each(|_| self.coverage.hit("login with replaced token"));
    }

    /// Tries to log in once at each of `nodes` with `token`. The devices do not reconnect.
    pub(in crate::world) fn try_token_once(&mut self, uid: &Text, flag: u8, token: &Text, nodes: &[usize]) {
        let user = self.history.intern_user(uid);
        for n in nodes {
            let device = self.devices.len() as u32;
            let d = self.add_device(user, &format!("stranger{device}"), flag, 5);
            d.token = token.clone();
            d.node = Some(*n);
            d.is_impostor = true;
            d.wants_connection = true;
            self.reconnect(device);
            self.devices[device as usize].wants_connection = false;
        }
    }
}
