package edge

import (
	"regexp"
	"strings"
)

// CopierPrefix starts the subscription through which MQTT routes read a topic. It is followed by their first filter
// at the time of its creation.
const CopierPrefix = "wayside.copy."

// IsCopier reports whether MQTT routes read a topic through a subscription. Listings and statistics omit it, because
// routes do not change what local clients see.
func IsCopier(subscription string) bool { return strings.HasPrefix(subscription, CopierPrefix) }

// RuleSubscriptionPrefix, followed by a rule's name, is the rule's subscription on each of its sources.
const RuleSubscriptionPrefix = "wayside.rule."

// MQTTSubscription is the subscription through which the MQTT listener routes the messages of a topic.
const MQTTSubscription = "wayside.mqtt"

// IsOwnReader reports whether a subscription is that of the MQTT listener, a rule or a copier. These process a message at
// once, but acknowledge it only at their next checkpoint.
func IsOwnReader(subscription string) bool {
	return subscription == MQTTSubscription || strings.HasPrefix(subscription, RuleSubscriptionPrefix) || IsCopier(subscription)
}

// internalName matches a route's queue, and the subscription or producer of a copier. A name ends at a
// space, and punctuation before that space is not part of it.
var internalName = regexp.MustCompile(`(route://|wayside\.copy[.:])[^\s"]*[^\s"):;,.]( \(high\))?`)

// HideInternalNames replaces the names under which MQTT routes store messages with a description, in text for users.
// Such a name may contain a filter that is no longer configured. A suggested command keeps the names that it needs.
func HideInternalNames(text string) string {
	end := strings.Index(text, "wayside subscriptions ")
	if end < 0 {
		end = len(text)
	}
	return internalName.ReplaceAllStringFunc(text[:end], func(match string) string {
		if name, err := ParseStoredName(match); err == nil && !strings.HasPrefix(match, "wayside.") {
			return name.Source().String() + " (queue of an mqtt route)"
		}
		return "(mqtt routes)"
	}) + text[end:]
}
