//! The client library over the native API, on registries in memory: numbered writes, resolvers, balanced
//! channels, broken connections, holders of locks.

mod balanced;
mod broken;
mod cancelled;
mod cluster;
mod connections;
mod examples;
mod feed;
mod follow;
mod holders;
mod mesh;
mod numbered;
mod relayed;
mod releases;
mod resolver;
mod runtimes;
mod service;
mod two_services;
