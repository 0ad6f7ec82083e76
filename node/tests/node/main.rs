//! Tests of the program `spine`: its commands, and servers as processes.

mod administration;
mod apply;
mod cli;
mod contexts;
mod dev_cluster;
mod doctor;
mod effects;
mod foreign_flags;
mod founding;
mod help;
mod holders_of_rights;
mod host;
mod large;
mod open_files;
mod operate;
mod plain_text;
mod process;
mod relay;
mod run;
mod sealing;
mod status;
mod support;
mod teams;
mod terminal;
mod validate;
mod wrong_files;
