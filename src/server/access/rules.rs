//! The ACL file, which says what each principal may do. An example line is `allow alice read,write topic orders-*`.
//!
//! The semantics are those of Kafka's `StandardAuthorizer`: anything that no rule allows is denied, and a deny rule
//! wins.

use std::path::Path;

use super::files::{self, AllowedFileReaders};
use crate::collections::SharedSort;
use crate::topic::check_topic_name;

/// Kafka's ACL operations, with their protocol codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
}

/// The resource that an ACL operation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Resource<'a> {
    Topic(&'a str),
    /// Any topic: the check passes if the operation is allowed on at least one topic.
    AnyTopic,
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Read => "read",
            Operation::Write => "write",
            Operation::Create => "create",
            Operation::Delete => "delete",
            Operation::Alter => "alter",
            Operation::Describe => "describe",
            Operation::DescribeConfigs => "describe-configs",
            Operation::AlterConfigs => "alter-configs",
        }
    }

    /// Returns whether permission for this operation also grants `other`.
    fn implies(self, other: Operation) -> bool {
        use Operation::*;
        self == other
            || matches!((self, other), (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs))
    }
}

impl<'a> Resource<'a> {
    /// Returns all operations that apply to this kind of resource.
    pub(in crate::server) fn applicable_operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Resource::Topic(_) | Resource::AnyTopic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Resource::Group(_) => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Resource::TransactionalId(_) => &[Write, Describe],
            Resource::Cluster => &[Describe, DescribeConfigs],
        }
    }

    /// Returns the resource type as spelled in the ACL file, and the resource's name if it has one.
    fn type_and_name(self) -> (&'static str, Option<&'a str>) {
        match self {
            Resource::Topic(name) => ("topic", Some(name)),
            Resource::AnyTopic => ("topic", None),
            Resource::Group(name) => ("group", Some(name)),
            Resource::TransactionalId(name) => ("transactional-id", Some(name)),
            Resource::Cluster => ("cluster", None),
        }
    }
}

#[derive(Debug)]
pub(super) struct AclRules(Vec<AclRule>);

#[derive(Debug)]
struct AclRule {
    allows: bool,
    principal: NamePattern,
    operations: Vec<Operation>,
    /// Whether the rule says `all` instead of listing its operations.
    is_for_all_operations: bool,
    resource_type: &'static str,
    name: NamePattern,
}

/// One operation of a rule, with the names and codes of Kafka's `AclBinding`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) struct AclBinding {
    pub(in crate::server) resource_type: i8,
    /// The name or prefix. The literal name `*` matches every resource of the type.
    pub(in crate::server) resource_name: String,
    pub(in crate::server) is_prefix: bool,
    pub(in crate::server) principal: String,
    pub(in crate::server) operation: i8,
    pub(in crate::server) allows: bool,
}

/// A literal name or a name prefix.
#[derive(Debug)]
struct NamePattern {
    text: String,
    is_prefix: bool,
}

/// A token of a line in the ACL file.
#[derive(Clone, Copy)]
struct AclToken<'a> {
    /// The token without its quotation marks and without a trailing `*`.
    text: &'a str,
    is_quoted: bool,
    has_wildcard: bool,
}

impl AclRules {
    pub(super) fn read(path: &Path) -> crate::error::Result<Self> {
        files::read_lines(path, AllowedFileReaders::Anybody, AclRule::parse).map(AclRules)
    }

    /// Returns the bindings of all rules, sorted by resource and without duplicates.
    pub(super) fn bindings(&self) -> Vec<AclBinding> {
        let mut bindings: Vec<_> = self.0.iter().flat_map(AclRule::bindings).collect();
        bindings.shared_sort();
        bindings.dedup();
        bindings
    }

    pub(super) fn is_allowed(&self, principal: &str, operation: Operation, resource: Resource<'_>) -> bool {
        let (kind, name) = resource.type_and_name();
        let mut is_allowed = false;
        for rule in self.0.iter().filter(|rule| rule.resource_type == kind && rule.principal.matches(principal)) {
            if rule.allows {
                let name_matches = name.is_none_or(|name| rule.name.matches(name));
                is_allowed |= name_matches && rule.operations.iter().any(|own| own.implies(operation));
            } else if rule.operations.contains(&operation) && rule.name.matches(name.unwrap_or_default()) {
                return false;
            }
        }
        is_allowed
    }
}

impl AclRule {
    fn bindings(&self) -> impl Iterator<Item = AclBinding> {
        const ALL_OPERATIONS: i8 = 2;
        let name = if self.name.text.is_empty() { "*" } else { &self.name.text };
        let (resource_type, name) = match self.resource_type {
            "topic" => (2, name),
            "group" => (3, name),
            "transactional-id" => (5, name),
            _ => (4, "kafka-cluster"),
        };
        let operations = match self.is_for_all_operations {
            true => vec![ALL_OPERATIONS],
            false => self.operations.iter().map(|operation| *operation as i8).collect(),
        };
        operations.into_iter().map(move |operation| AclBinding {
            resource_type,
            resource_name: name.to_owned(),
            is_prefix: self.name.is_prefix && !self.name.text.is_empty(),
            principal: format!("User:{}{}", self.principal.text, if self.principal.is_prefix { "*" } else { "" }),
            operation,
            allows: self.allows,
        })
    }

    fn parse(line: &str) -> Result<Self, String> {
        const SYNTAX_HELP: &str = "invalid ACL rule: expected `allow` or `deny`, a principal, operations, and a \
         resource (topic NAME, group NAME, transactional-id NAME or cluster), as in: allow alice read,write topic \
         orders-*";
        let words = tokenize(line).ok_or("unclosed quotation mark")?;
        let [verdict, principal, operations, resource_type, name @ ..] = &words[..] else {
            return Err(SYNTAX_HELP.into());
        };
        if [verdict, operations, resource_type].iter().any(|word| word.has_wildcard) {
            return Err(SYNTAX_HELP.into());
        }
        let allows = match &*verdict.text.to_ascii_lowercase() {
            "allow" => true,
            "deny" => false,
            _ => return Err(SYNTAX_HELP.into()),
        };
        let (resource, name) = match (&*resource_type.text.to_ascii_lowercase(), name) {
            ("topic", [name]) => (Resource::Topic(name.text), *name),
            ("group", [name]) => (Resource::Group(name.text), *name),
            ("transactional-id", [name]) => (Resource::TransactionalId(name.text), *name),
            ("cluster", []) => (Resource::Cluster, AclToken { text: "", is_quoted: false, has_wildcard: true }),
            _ => return Err(SYNTAX_HELP.into()),
        };
        if let Resource::Topic(text) = resource
            && check_topic_name(&[text, if name.has_wildcard { "_" } else { "" }].concat()).is_err()
        {
            return Err(format!("{text:?} is not a valid topic name"));
        }
        let ((resource_type, _), possible, operations) =
            (resource.type_and_name(), resource.applicable_operations(), operations.text);
        let operation = |word: &str| {
            possible.iter().copied().find(|operation| operation.name().eq_ignore_ascii_case(word)).ok_or_else(|| {
                let names: Vec<_> = possible.iter().map(|operation| operation.name()).collect();
                format!(
                    "{word:?} is not an operation on a {resource_type}: expected `all`, or one or more of {}",
                    names.join(",")
                )
            })
        };
        let is_for_all_operations = operations.eq_ignore_ascii_case("all");
        let operations = match is_for_all_operations {
            true => possible.to_vec(),
            false => operations.split(',').map(operation).collect::<Result<_, _>>()?,
        };
        let text = principal.text.strip_prefix("User:").unwrap_or(principal.text);
        let principal = NamePattern::new(AclToken { text, ..*principal })?;
        Ok(AclRule {
            allows,
            principal,
            operations,
            is_for_all_operations,
            resource_type,
            name: NamePattern::new(name)?,
        })
    }
}

impl NamePattern {
    /// Parses a name or prefix. Rejects text that looks like a glob or a list, because a deny rule that never matches
    /// would go unnoticed.
    fn new(AclToken { text, is_quoted, has_wildcard: has_star }: AclToken<'_>) -> Result<Self, String> {
        let is_special = |letter: char| "*?,;'\"".contains(letter) || !letter.is_ascii() && !letter.is_alphanumeric();
        if text.is_empty() && !has_star || !is_quoted && text.contains(is_special) {
            return Err(format!(
                "{text:?} is not a single name with an optional trailing *; to use it literally, put it in \
                 double quotes"
            ));
        }
        if text.ends_with('*') && !has_star {
            return Err(format!(
                "the * in {text:?} is inside the quotes, so it is not a wildcard: put the * after the closing \
             quotation mark"
            ));
        }
        if has_star && !is_quoted && text.ends_with('.') {
            tracing::warn!(
                "{text}* in an ACL rule is not a regular expression: it matches only names that start with \
                 {text:?}. If that is intended, write {text:?}*"
            );
        }
        Ok(NamePattern { text: text.to_owned(), is_prefix: has_star })
    }

    fn matches(&self, name: &str) -> bool {
        if self.is_prefix { name.starts_with(&self.text) } else { self.text == name }
    }
}

/// Splits a line into tokens, up to a comment. Quoted text is one token. Returns `None` if a quotation mark is not
/// closed.
fn tokenize(mut rest: &str) -> Option<Vec<AclToken<'_>>> {
    let mut words = Vec::new();
    while !rest.is_empty() && !rest.starts_with('#') {
        let is_quoted = rest.starts_with('"');
        let (text, has_wildcard, after) = if is_quoted {
            let (text, after) = rest[1..].split_once('"')?;
            (text, after.starts_with('*'), after.strip_prefix('*').unwrap_or(after))
        } else {
            let (text, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            (text.strip_suffix('*').unwrap_or(text), text.ends_with('*'), after)
        };
        words.push(AclToken { text, is_quoted, has_wildcard });
        rest = after.trim_start();
    }
    Some(words)
}
