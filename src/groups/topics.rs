//! Finds the topics that a subscription matches.

use auth::topic_names::TopicNames;
use auth::{AccessTarget, Action, Permissions};
use cluster::catalog::{CatalogState, Topic};
use regex::bytes::{Regex, RegexBuilder};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{TopicId, UserId};

/// Maximum length of a pattern, in bytes.
const MAX_PATTERN_BYTES: usize = i16::MAX as usize;
/// Maximum size of a compiled pattern, in bytes.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// Approximate memory of a topic name in a set, without its text.
pub(crate) const NAME_BYTES: usize = 64;

/// The topics that a member subscribes to, by name or by pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Subscription {
    pub(crate) names: BTreeSet<String>,
    /// A regular expression; empty if there is none. It must match a whole topic name, in the form that Metadata lists.
    pub(crate) pattern: String,
    /// The subscribing user. Topics that this user may not describe are left out of the subscription.
    pub(crate) user: Option<UserId>,
}

impl Subscription {
    /// Approximate bytes that this subscription adds to the stored row of each subscribing member.
    pub(crate) fn row_bytes(&self) -> usize {
        self.pattern.len() + self.names.iter().map(|name| name.len() + 2).sum::<usize>()
    }

    /// Approximate memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.pattern.len() + self.names.iter().map(|name| name.len() + NAME_BYTES).sum::<usize>()
    }
}

/// A topic of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubscribedTopic {
    /// The topic's name in the form (full, short or plain) by which the group member subscribes to it.
    pub(crate) name: String,
    pub(crate) partitions: u32,
}

/// The existing topics that a subscription resolves to.
pub(crate) type Topics = BTreeMap<TopicId, SubscribedTopic>;

/// The catalog state and the naming rules with which groups resolve their subscriptions to topics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TopicView {
    pub(crate) state: Arc<CatalogState>,
    pub(crate) names: Arc<TopicNames>,
    /// Grows when topics or permissions change.
    pub(crate) version: u64,
}

impl TopicView {
    /// Switches this view to a newer state of the catalog.
    pub(crate) fn update(&mut self, state: Arc<CatalogState>) {
        self.version += u64::from(!state.has_topics_of(&self.state) || !state.has_users_of(&self.state));
        self.state = state;
    }

    /// The rules that map topic names to topics for `user`. They depend on the user's scope.
    pub(crate) fn names_of(&self, user: Option<UserId>) -> Cow<'_, TopicNames> {
        match Permissions::of(&self.state, user) {
            Some(permissions) => self.names.for_caller(&self.state, &permissions),
            None => Cow::Borrowed(&self.names),
        }
    }

    /// Finds the topics of a subscription. With a pattern, this takes time in proportion to the number of topics in the
    /// store.
    pub(crate) fn resolve(&self, subscription: &Subscription) -> Topics {
        let Some(permissions) = Permissions::of(&self.state, subscription.user) else {
            return Topics::new();
        };
        let names = self.names.for_caller(&self.state, &permissions);
        let pattern = Some(&subscription.pattern).filter(|pattern| !pattern.is_empty());
        let pattern = pattern.and_then(|pattern| compile(pattern).ok());
        let matched = pattern.iter().flat_map(|pattern| {
            let topics = self.state.topics();
            let listed = topics.filter_map(|topic| Some((topic, names.listed_name(&self.state, topic)?)));
            listed.filter(|(_, name)| pattern.is_match(name.as_bytes()))
        });
        let named = subscription.names.iter();
        let named = named.filter_map(|name| Some((names.topic(&self.state, name).ok()?, name.clone())));
        let entry = |(topic, name): (&Arc<Topic>, String)| {
            let partitions = topic.partitions.len() as u32;
            (topic.id, SubscribedTopic { name, partitions })
        };
        // A topic may both match the pattern and be listed by name. It then keeps the name under which the member
        // listed it.
        matched
            .chain(named)
            .filter(|(topic, _)| permissions.may(Action::Describe, AccessTarget::Topic(topic)))
            .map(entry)
            .collect()
    }
}

/// Checks the pattern of a subscription. Patterns have the syntax of RE2, without Unicode classes.
///
/// # Errors
/// The pattern is invalid. The message says why.
pub fn check_pattern(pattern: &str) -> Result<(), String> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("it is longer than {MAX_PATTERN_BYTES} bytes"));
    }
    // Refuse the flags `u` and `x`, which RE2 lacks. With Unicode, a short pattern can take seconds to compile.
    let flags = |group: &str| {
        group
            .chars()
            .take_while(|c| c.is_ascii_alphabetic() || *c == '-')
            .any(|c| "ux".contains(c))
    };
    if unquote(pattern).split("(?").skip(1).any(flags) {
        return Err("the flags u and x are not supported".to_owned());
    }
    // `compile` wraps the pattern in `^(?:...)$`, which would make an invalid pattern such as `a)(b` valid. So also
    // compile the bare pattern.
    let compiled = build(&unquote(pattern)).and_then(|_| compile(pattern));
    compiled.map(drop).map_err(|error| error.to_string())
}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    build(&format!("^(?:{})$", unquote(pattern)))
}

fn build(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern)
        .unicode(false)
        .size_limit(MAX_COMPILED_BYTES)
        .build()
}

/// Rewrites each quoted section `\Q..\E` of a pattern as escaped characters. Java's `Pattern.quote` produces that
/// syntax, but the `regex` crate does not support it.
fn unquote(mut pattern: &str) -> String {
    let mut plain = String::new();
    while let Some((before, escaped)) = pattern.split_once('\\') {
        plain.push_str(before);
        let mut rest = escaped.chars();
        match rest.next() {
            Some('Q') => {
                let (literal, after) = rest.as_str().split_once(r"\E").unwrap_or((rest.as_str(), ""));
                plain.push_str(&regex::escape(literal));
                pattern = after;
            }
            other => {
                plain.push('\\');
                plain.extend(other);
                pattern = rest.as_str();
            }
        }
    }
    plain + pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let matches = |pattern, name: &str| compile(pattern).unwrap().is_match(name.as_bytes());
        assert!(matches("a|ab", "ab") && matches(r"(?i)A\d+", "a12") && matches(r"(^a.*)|(^b)", "ax"));
        assert!(!matches("a", "ab") && !matches("a|b", "xb"));
        assert!(matches(r"\Qa.b\E\..*", "a.b.c") && !matches(r"\Qa.b\E", "axb") && matches(r"\\Q|a", "a"));
    }

    #[test]
    fn invalid_and_huge_patterns_are_refused() {
        for pattern in [
            "[",
            "a)(b",
            "a\\",
            "(?=a)",
            r"(?iu)\p{Any}",
            "(?x)( ?u)a",
            r"(?\Q\Eu)a",
            "(a{1000}){1000}",
            &"a".repeat(40_000),
        ] {
            assert!(check_pattern(pattern).is_err(), "{pattern}");
        }
    }
}
