//! Finds the grants of a valid policy that probably allow more than its author wants.
//!
//! Source: docs/guides/login.md#warnings.

use super::template::{PolicySection, Template};
use super::{ADMIN_ROLE, Policy};

impl Policy {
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
            Some("also reads the data of private groups; name a collection beside them")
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
