//! The node's core among its peers, one test per rule.

mod handoff;
mod harness;
mod host;
mod implausible;
mod key_room;
mod keys;
mod leases;
mod life;
mod members;
mod old_keys;
mod producers;
mod publishing;
mod rest;
mod retention;
mod space;
mod storage;
mod window;
