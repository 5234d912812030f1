//! `skein cluster status`: the members of a running cluster, and what is wrong with each.

use std::process::ExitCode;

use serde_json::Value;
use skein_base::error::{Error, ErrorKind, Result};

use crate::{output, server::ServerArguments};

/// The state of a member that has left, on the page `/memberlist`.
const LEFT: u64 = 3;

/// Prints a line per member. Fails if one is unhealthy.
pub(super) async fn run(server: ServerArguments) -> Result<ExitCode> {
    let no_member =
        || Error::invalid("the server is not a member of a cluster; set --url to one that is");
    let page = match server.api()?.get("/memberlist", &[], "application/json").await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(no_member()),
        page => serde_json::from_slice::<Value>(&page?).map_err(|_| no_member())?,
    };
    let members = page["SortedMembers"].as_array().ok_or_else(no_member)?;
    let name_of =
        |member: &Value| member["Name"].as_str().unwrap_or_default().escape_debug().to_string();
    let (width, mut code) =
        (members.iter().map(|it| name_of(it).len()).max().unwrap_or(0), ExitCode::SUCCESS);
    for member in members {
        let problems: Vec<&str> =
            member["Problems"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let state = match member["State"].as_u64() {
            Some(LEFT) => "left",
            Some(0) if problems.is_empty() => "healthy",
            _ => {
                code = ExitCode::FAILURE;
                "unhealthy"
            }
        };
        let line = format!(
            "{:width$}  {state:9}  {}",
            name_of(member),
            problems.join("; ").escape_debug()
        );
        output::print(&format!("{}\n", line.trim_end()))?;
    }
    Ok(code)
}
