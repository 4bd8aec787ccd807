//! People whom nobody let in, at the ports of clients: who they may be, what they may hold, whom they can disturb, and what the operator
//! learns of them. Against the real server.

mod limits;
mod logins;
mod raw_client;
