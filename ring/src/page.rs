//! The pages about rings and about gossip, as HTML for people and as JSON with the names that
//! Tempo's pages have.

use std::{
    net::IpAddr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::Serialize;

use crate::{
    health::findings,
    instance::{InstanceState, Role},
    member::Member,
    membership::RoleRing,
    token::Token,
};

/// The last second that RFC 3339 can write. Later times are shown as this one. They can occur,
/// because the start time of a member comes from the network.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

/// The time that Tempo writes for "never".
const NEVER: &str = "0001-01-01T00:00:00Z";

#[derive(Serialize)]
struct RingJson<'a> {
    shards: Vec<Shard<'a>>,
    now: String,
}

#[derive(Serialize)]
struct Shard<'a> {
    id: &'a str,
    state: &'static str,
    address: &'a str,
    timestamp: String,
    registered_timestamp: String,
    /// Operators of Tempo can make an instance read-only. Skein has no such state, so this is
    /// always false.
    read_only: bool,
    read_only_updated_timestamp: &'static str,
    zone: &'a str,
    tokens: &'a [Token],
}

/// Returns the members with `role` as JSON. Programs get this from paths such as `/ingester/ring`.
pub fn ring_json(role: Role, members: &[Member], now: SystemTime) -> String {
    let shards = members.iter().filter(|member| member.has_role(role)).map(|member| Shard {
        id: &member.id,
        state: shown_state(member),
        address: &member.address,
        timestamp: time(member.heartbeat),
        registered_timestamp: time(member.registered),
        read_only: false,
        read_only_updated_timestamp: NEVER,
        zone: &member.zone,
        tokens: &member.tokens,
    });
    json(&RingJson { shards: shards.collect(), now: time(now) })
}

/// Returns the members with `role` as an HTML page. Browsers get this from paths such as
/// `/ingester/ring`. The button "Forget" posts `forget=<id>` to the same address.
pub fn ring_html(role: Role, members: &[Member], now: SystemTime) -> String {
    let title = match role {
        Role::Distributor => "Distributor ring",
        Role::Ingester => "Ingester ring",
        Role::QueryFrontend => "Query frontend ring",
        Role::Querier => "Querier ring",
        Role::BackendScheduler => "Backend scheduler ring",
        Role::BackendWorker => "Compactor ring",
        Role::MetricsGenerator => "Metrics generator ring",
    };
    let ring = RoleRing::new(role, members);
    let shares = ring.ring.shares();
    let columns = [
        "Instance",
        "Zone",
        "State",
        "Address",
        "Version",
        "Log",
        "Started",
        "Last heartbeat",
        "Tokens",
        "Share",
        "",
    ];
    let rows = members.iter().filter(|member| member.has_role(role)).map(|member| {
        let position =
            ring.members.iter().position(|it| it.id == member.id && it.address == member.address);
        let share = position.map_or(0.0, |position| shares[position]);
        let forget = if member.is_unhealthy() {
            let id = escaped(&member.id);
            format!(r#"<button name="forget" value="{id}">Forget</button>"#)
        } else {
            String::new()
        };
        [
            escaped(&member.id),
            escaped(&member.zone),
            shown_state(member).to_owned(),
            escaped(&member.address),
            shown_version(member),
            escaped(member.log.as_deref().unwrap_or_default()),
            time(member.registered),
            ago(now, member.heartbeat),
            member.tokens.len().to_string(),
            format!("{:.1} %", share * 100.0),
            forget,
        ]
    });
    html(title, &columns, rows, now)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MemberlistJson<'a> {
    now: String,
    sorted_members: Vec<Node<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node<'a> {
    name: &'a str,
    addr: IpAddr,
    port: u16,
    /// 0 if alive, 2 if dead, 3 if it has left.
    state: u8,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<String>,
}

/// Returns all members as JSON. Programs get this from `/memberlist`.
pub fn memberlist_json(members: &[Member], now: SystemTime) -> String {
    let nodes = members.iter().map(|member| Node {
        name: &member.id,
        addr: member.gossip_address.ip(),
        port: member.gossip_address.port(),
        problems: findings(member, members),
        state: match member.state {
            InstanceState::Left => 3,
            _ if member.is_alive => 0,
            _ => 2,
        },
    });
    json(&MemberlistJson { now: time(now), sorted_members: nodes.collect() })
}

/// Returns all members as an HTML page. Browsers get this from `/memberlist`.
pub fn memberlist_html(members: &[Member], now: SystemTime) -> String {
    let columns =
        ["Name", "Gossip address", "State", "Roles", "Version", "Last heartbeat", "Problems"];
    let rows = members.iter().map(|member| {
        let roles: Vec<&str> = member.roles.iter().map(|role| role.as_str()).collect();
        [
            escaped(&member.id),
            member.gossip_address.to_string(),
            shown_state(member).to_owned(),
            roles.join(", "),
            shown_version(member),
            ago(now, member.heartbeat),
            escaped(&findings(member, members).join("; ")),
        ]
    });
    html("Memberlist", &columns, rows, now)
}

fn shown_version(member: &Member) -> String {
    format!("{}, protocol {}", escaped(&member.version), member.protocol)
}

fn shown_state(member: &Member) -> &'static str {
    if member.is_unhealthy() { "UNHEALTHY" } else { member.state.as_str() }
}

fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_seconds(at.clamp(UNIX_EPOCH, UNIX_EPOCH + LATEST)).to_string()
}

/// Returns how long before `now` something happened, such as `5s ago`. If the clock was set back
/// since then, this is `0s ago`.
fn ago(now: SystemTime, at: SystemTime) -> String {
    let seconds = now.duration_since(at).unwrap_or_default().as_secs();
    format!("{} ago", humantime::format_duration(Duration::from_secs(seconds)))
}

/// Writes one of the types of this module as JSON. This cannot fail, because all their keys are
/// texts.
fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Returns a page with one table. The cells are HTML already.
fn html<const N: usize>(
    title: &str,
    columns: &[&str; N],
    rows: impl Iterator<Item = [String; N]>,
    now: SystemTime,
) -> String {
    let mut page = format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
         <style>body {{ font-family: sans-serif }} td, th {{ padding: 0.2em 0.8em; text-align: left }}</style>\n\
         </head><body><h1>{title}</h1>\n<p>Now: {}</p>\n<form method=\"post\"><table>\n",
        time(now)
    );
    let mut add_row = |tag: &str, cells: &[&str; N]| {
        let cells = cells.map(|cell| format!("<{tag}>{cell}</{tag}>")).concat();
        page.push_str(&format!("<tr>{cells}</tr>\n"));
    };
    add_row("th", columns);
    for row in rows {
        add_row("td", &row.each_ref().map(String::as_str));
    }
    page.push_str("</table></form></body></html>\n");
    page
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    const NOW: SystemTime = UNIX_EPOCH;

    fn at(seconds: u64) -> SystemTime {
        NOW + Duration::from_secs(seconds)
    }

    fn member(id: &str, state: InstanceState, is_alive: bool) -> Member {
        Member {
            address: format!("http://{id}:7947"),
            zone: "zone-a".to_owned(),
            tokens: [1_u32 << 31].into(),
            registered: at(1_000_000_000),
            heartbeat: at(1_000_000_100),
            ..Member::for_test(id, state, is_alive)
        }
    }

    /// The names are those of `ring/http.go` in grafana/dskit.
    #[test]
    fn programs_get_the_names_of_tempo() {
        let mut querier = member("q", InstanceState::Active, true);
        querier.roles = vec![Role::Querier];
        let members = [
            member("a", InstanceState::Active, true),
            member("b", InstanceState::Active, false),
            querier,
        ];
        let page = ring_json(Role::Ingester, &members, at(1_000_000_105));
        let shard = |id: &str, state: &str| {
            json!({
                "id": id,
                "state": state,
                "address": format!("http://{id}:7947"),
                "timestamp": "2001-09-09T01:48:20Z",
                "registered_timestamp": "2001-09-09T01:46:40Z",
                "read_only": false,
                "read_only_updated_timestamp": "0001-01-01T00:00:00Z",
                "zone": "zone-a",
                "tokens": [1_u32 << 31],
            })
        };
        assert_eq!(
            serde_json::from_str::<Value>(&page).unwrap(),
            json!({
                "shards": [shard("a", "ACTIVE"), shard("b", "UNHEALTHY")],
                "now": "2001-09-09T01:48:25Z",
            })
        );
    }

    /// The names are those of `kv/memberlist/http_status_handler.go` in grafana/dskit, and of the
    /// nodes of hashicorp/memberlist.
    #[test]
    fn programs_get_the_gossip_members() {
        let members = [
            member("a", InstanceState::Active, true),
            member("b", InstanceState::Active, false),
            member("c", InstanceState::Left, false),
        ];
        let node = |name: &str, state: u8| json!({"Name": name, "Addr": "10.0.0.1", "Port": 7946, "State": state});
        let mut dead = node("b", 2);
        dead["Problems"] = json!(["is silent in gossip"]);
        assert_eq!(
            serde_json::from_str::<Value>(&memberlist_json(&members, at(0))).unwrap(),
            json!({
                "Now": "1970-01-01T00:00:00Z",
                "SortedMembers": [node("a", 0), dead, node("c", 3)],
            })
        );
    }

    #[test]
    fn only_an_unhealthy_instance_can_be_forgotten() {
        let members = [
            member("a", InstanceState::Active, true),
            member("b", InstanceState::Active, false),
            member("c", InstanceState::Left, false),
        ];
        let page = ring_html(Role::Ingester, &members, at(1_000_000_105));
        assert_eq!(page.matches("<button").count(), 1);
        assert!(page.contains(r#"<button name="forget" value="b">"#), "{page}");
        assert!(page.contains("<td>5s ago</td>"), "{page}");
        assert!(page.contains("<td>100.0 %</td>"), "the only living one owns all: {page}");
        assert_eq!(page.matches("<tr>").count(), 4);
    }

    #[test]
    fn values_of_members_are_escaped_in_the_page() {
        let mut wicked = member("\"><script>alert('1')</script>", InstanceState::Active, false);
        let text = wicked.id.clone();
        (wicked.zone, wicked.address) = (text.clone(), text.clone());
        (wicked.version, wicked.log) = (text.clone(), Some(text.clone()));
        for registered in [UNIX_EPOCH - Duration::from_secs(1), at(u64::from(u32::MAX) << 10)] {
            (wicked.registered, wicked.heartbeat) = (registered, registered);
            let members = [wicked.clone()];
            for page in
                [ring_html(Role::Ingester, &members, at(0)), memberlist_html(&members, at(0))]
            {
                assert!(!page.contains("<script") && !page.contains("\"\""), "{page}");
                assert!(page.contains("&lt;script&gt;alert(&#39;1&#39;)"), "{page}");
            }
            for page in
                [ring_json(Role::Ingester, &members, at(0)), memberlist_json(&members, at(0))]
            {
                assert!(page.contains("<script>") && serde_json::from_str::<Value>(&page).is_ok());
            }
        }
    }
}
