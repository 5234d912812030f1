//! The permissions of a key or a token: its permissions, the tenants for which they count, and how often
//! it may be used.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounter;
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};

/// A permission of a client. No right contains another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Run queries.
    Read,
    /// Send spans.
    Write,
    /// Erase data, change the limits of tenants, and operate the process: flush, stop, status pages.
    Admin,
}

impl Permission {
    /// All permissions.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// Returns the name of the right in configurations.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

/// The name that stands for all tenants.
pub const ALL_TENANTS: &str = "*";

/// The tenants for which the permissions count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// All tenants, including later ones.
    All,
    /// Only the tenants in this list.
    Some(Vec<TenantId>),
}

impl Scope {
    /// Reads a list of tenants, in which `*` means all. Errors: `Invalid` for a wrong name.
    pub fn parse<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let mut tenants = Vec::new();
        for name in names {
            if name == ALL_TENANTS {
                return Ok(Self::All);
            }
            tenants.push(TenantId::parse(name)?);
        }
        Ok(Self::Some(tenants))
    }

    /// Returns true if the permissions count for `tenant`.
    pub fn contains(&self, tenant: &TenantId) -> bool {
        match self {
            Self::All => true,
            Self::Some(tenants) => tenants.contains(tenant),
        }
    }

    /// Returns the tenant if there is exactly one.
    pub fn only(&self) -> Option<&TenantId> {
        match self {
            Self::Some(tenants) if tenants.len() == 1 => tenants.first(),
            _ => None,
        }
    }
}

/// The permissions and tenants of a key or a token.
#[derive(Debug)]
pub struct Grant {
    name: String,
    is_token: bool,
    scope: Scope,
    permissions: Vec<Permission>,
    limit: Option<RequestLimit>,
    admitted: Option<IntCounter>,
}

impl Grant {
    /// Makes a grant. `name` is shown in logs.
    pub fn new(name: String, scope: Scope, permissions: Vec<Permission>) -> Self {
        Self { name, is_token: false, scope, permissions, limit: None, admitted: None }
    }

    /// Marks the grant as that of a token. Its name is then the token's subject.
    pub(super) fn of_token(self) -> Self {
        Self { is_token: true, ..self }
    }

    /// Counts the admitted requests in `counter`.
    pub fn with_counter(self, counter: IntCounter) -> Self {
        Self { admitted: Some(counter), ..self }
    }

    /// Limits how often the key may be used. Errors: `Invalid` unless the number is positive.
    pub fn with_limit(self, requests_per_second: Option<f64>) -> Result<Self> {
        let limit = match requests_per_second {
            None => None,
            Some(rate) if rate.is_finite() && rate > 0.0 => Some(RequestLimit::new(rate)),
            Some(rate) => {
                return Err(Error::invalid(format!(
                    "requests_per_second must be more than 0, not {rate}"
                )));
            }
        };
        Ok(Self { limit, ..self })
    }

    /// Returns the name in logs.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the words for the key or the token in messages.
    pub(super) fn description(&self) -> String {
        let kind = if self.is_token { "token of" } else { "key" };
        format!("the {kind} '{}'", self.name)
    }

    /// Returns the tenants for which the permissions count.
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns true if the right was given.
    pub fn has(&self, permission: Permission) -> bool {
        self.permissions.contains(&permission)
    }

    /// Returns true if this grant has all permissions and tenants of `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let has_tenants = match &other.scope {
            scope if *scope == self.scope => true,
            Scope::All => false,
            Scope::Some(tenants) => tenants.iter().all(|tenant| self.scope.contains(tenant)),
        };
        has_tenants && other.permissions.iter().all(|permission| self.has(*permission))
    }

    /// Counts a request at `now`, measured from any fixed moment. `processes` returns how many
    /// share the limit. Errors: the rate that this process admits, if there are too many requests.
    pub(super) fn admit(
        &self,
        now: Duration,
        processes: impl FnOnce() -> usize,
    ) -> std::result::Result<(), f64> {
        if let Some(limit) = &self.limit {
            limit.admit(now, processes())?;
        }
        if let Some(admitted) = &self.admitted {
            admitted.inc();
        }
        Ok(())
    }
}

/// Limits how often a key may be used. After a pause, the requests of one second may come at once.
#[derive(Debug)]
struct RequestLimit {
    per_second: f64,
    /// The requests that are left, and when this was computed.
    left: Mutex<(f64, Duration)>,
}

impl RequestLimit {
    fn new(per_second: f64) -> Self {
        Self { per_second, left: Mutex::new((per_second.max(1.0), Duration::ZERO)) }
    }

    fn admit(&self, now: Duration, processes: usize) -> std::result::Result<(), f64> {
        let per_second = self.per_second / processes.max(1) as f64;
        let (left, at) = &mut *self.left.lock();
        let since = now.saturating_sub(*at).as_secs_f64();
        *left = (*left + since * per_second).min(per_second.max(1.0));
        *at = now.max(*at);
        if *left < 1.0 {
            return Err(per_second);
        }
        *left -= 1.0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_star_means_all_tenants() {
        let (a, b) = (TenantId::parse("a").unwrap(), TenantId::parse("b").unwrap());
        let some = Scope::parse(["a"]).unwrap();
        assert_eq!((some.contains(&a), some.contains(&b), some.only()), (true, false, Some(&a)));
        let all = Scope::parse(["a", "*"]).unwrap();
        assert_eq!((all.contains(&b), all.only()), (true, None));
        assert!(!Scope::parse([]).unwrap().contains(&a));
        assert!(Scope::parse(["a/b"]).is_err());
    }

    #[test]
    fn a_limit_refills_with_time() {
        let grant = |rate| {
            Grant::new("k".into(), Scope::All, vec![Permission::Read])
                .with_limit(Some(rate))
                .unwrap()
        };
        let admitted = |grant: &Grant, processes, millis: &[u64]| -> Vec<bool> {
            let admit = |at: &u64| grant.admit(Duration::from_millis(*at), || processes).is_ok();
            millis.iter().map(admit).collect()
        };
        let times = [0, 0, 0, 499, 501, 9000, 9000, 9000];
        let expected = [true, true, false, false, true, true, true, false];
        assert_eq!(admitted(&grant(2.0), 1, &times), expected);
        assert_eq!(admitted(&grant(6.0), 3, &times), expected, "a third of the limit");
        assert_eq!(admitted(&grant(0.5), 1, &[0, 1999, 2001]), [true, false, true]);
        assert_eq!(grant(0.5).admit(Duration::ZERO, || 2), Ok(()));
        for rate in [0.0, -1.0, f64::NAN] {
            let grant = Grant::new("k".into(), Scope::All, Vec::new());
            assert!(grant.with_limit(Some(rate)).is_err());
        }
    }
}
