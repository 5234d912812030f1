//! The files of `deploy/`, checked by the programs that read them, and tried out as far as that
//! works without containers.

mod chart;
mod compose;
mod gateway;
mod install;
mod kubernetes;
mod monitoring;
mod outages;
mod pods;
mod rewrite;
mod runbook;
mod values;
mod version;
