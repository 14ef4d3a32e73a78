//! Finds the grants of a valid policy that probably allow more than its author wants.
//!
//! Shape: most of them only cause a warning. A policy in which `keys=` hides a leak cannot be
//! applied. It is still valid, because a cluster that has stored it must go on serving its users.
//! Source: docs/guides/login.md#warnings.

use super::template::{PolicySection, Template};
use super::{ADMIN_ROLE, Policy, PolicyError};

impl Policy {
    /// Checks that the policy may be applied: no grant with `keys=` is what lets the users of an
    /// issuer read private collections.
    ///
    /// # Errors
    /// The first such grant.
    pub fn check_privacy(&self) -> Result<(), PolicyError> {
        for (name, issuer) in &self.file.issuer {
            for (text, template) in issuer.grants.iter().zip(&self.issuers[name]) {
                if let Some(owners) = self.exposed_by(template, name) {
                    let reason = format!(
                        "`{text}` lets every user read the data of {owners}, because `keys=` \
                         limits only writes; name a collection beside theirs, or add a `read:` \
                         grant if these users may read all of it"
                    );
                    return Err(PolicyError::new(&format!("issuer.{name}.grants"), reason));
                }
            }
        }
        Ok(())
    }

    /// Names the owners of the private collections that a grant of an issuer opens under the cover
    /// of `keys=`. Those that the same users read by a plain grant are open on purpose.
    fn exposed_by(&self, template: &Template, issuer: &str) -> Option<&'static str> {
        // A grant with a claim reads one organization, so it excuses none that reads them all.
        let is_plain = |other: &&Template| {
            !other.has_keys() && (other.claim().is_none() || template.claim().is_some())
        };
        let is_exposed = |private: &Template| {
            let mut plain = self.issuers[issuer].iter().chain(&self.anonymous).filter(is_plain);
            template.exposes(private) && !plain.any(|other| other.reads_all_of(private))
        };
        if self.group_templates(true).any(is_exposed) {
            Some("private groups")
        } else if self.issuers.values().flatten().any(is_exposed) {
            Some("other users")
        } else {
            None
        }
    }

    /// Returns a warning for each grant that opens private data, has a limit without effect, or
    /// writes what the admin of a group cannot erase.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut all = Vec::new();
        let mut warn = |setting: &str, text: &str, risk: Option<&str>| {
            all.extend(risk.map(|risk| format!("{setting}: `{text}` {risk}")));
        };

        for (text, template) in self.file.anonymous.iter().zip(&self.anonymous) {
            warn("anonymous", text, self.risk_of_reads(template));
        }
        for (name, issuer) in &self.file.issuer {
            for (text, template) in issuer.grants.iter().zip(&self.issuers[name]) {
                warn(&format!("issuer.{name}.grants"), text, self.risk_of_reads(template));
                warn(
                    &format!("issuer.{name}.grants"),
                    text,
                    void_limit(template, self.issuers[name].iter()),
                );
            }
        }
        for (kind, roles) in &self.file.group {
            for (role, entries) in roles {
                for text in entries {
                    // The other entries name included roles.
                    let Ok(template) = Template::parse(text, PolicySection::Group(kind)) else {
                        continue;
                    };
                    let setting = format!("group.{kind}.{role}");
                    warn(
                        &setting,
                        text,
                        self.risk_of_writes(kind, &template).filter(|_| role != ADMIN_ROLE),
                    );
                    let others =
                        self.roles[kind][role].iter().chain(self.issuers.values().flatten());
                    warn(&setting, text, void_limit(&template, others));
                }
            }
        }
        all
    }

    fn risk_of_reads(&self, template: &Template) -> Option<&'static str> {
        if self.group_templates(true).any(|private| template.reads_all_of(private)) {
            Some(if template.right.is_writing() {
                "also reads and changes the data of private groups; name a collection beside them"
            } else {
                "also reads the data of private groups; name a collection beside them"
            })
        } else if self.issuers.values().flatten().any(|private| template.exposes(private)) {
            Some("also reads the collections of other users, because `keys=` limits only writes")
        } else {
            None
        }
    }

    fn risk_of_writes(&self, kind: &str, template: &Template) -> Option<&'static str> {
        let is_erasable =
            self.roles[kind][ADMIN_ROLE].iter().any(|own| own.deletes_all_of(template));
        (template.right.is_writing() && !is_erasable)
            .then_some("writes keys that the admins of a group cannot erase; give them `delete`")
    }
}

fn void_limit<'a>(
    limited: &Template,
    mut others: impl Iterator<Item = &'a Template>,
) -> Option<&'static str> {
    others
        .any(|other| other.voids_limit_of(limited))
        .then_some("limits nothing, because the same users have a wider grant there")
}
