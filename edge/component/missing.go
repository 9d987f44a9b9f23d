package component

import (
	"slices"
	"strings"

	"wayside/edge"
	"wayside/edge/broker"
	"wayside/edge/setting"
)

// Missing takes the place of a component that the build leaves out. It refuses a configuration that needs the
// component, and keeps the subscriptions that a full build has left, as if the component were switched off.
type Missing struct {
	Base
	Section string // the component's name
	Title   string // its name in a sentence, such as "Kafka"

	// Addresses, Lists and Texts are the keys that switch the component on unless they are empty. Ignored are its other
	// keys, so that a copy of the full build's default file loads. The first address has the flag --Section.
	Addresses, Lists, Texts, Ignored []string

	Subscriptions Subscriptions // without a Prefix, it has none
	// System describes the subscriptions to the broker.
	System edge.SystemSubscription

	needed []string // the keys that are not empty
	broker *broker.Broker
}

// Name implements Component.
func (m *Missing) Name() string { return m.Section }

// Keys implements Component. They have no help, so they are not shown.
func (m *Missing) Keys() (keys []setting.Key) {
	ignored := setting.Value{Kind: setting.KindIgnored}
	for _, path := range m.Ignored {
		keys = append(keys, setting.Key{Path: path, Value: ignored})
	}

	for _, path := range m.Texts {
		keys = append(keys, m.textKey(path, "a text"))
	}

	for i, path := range m.Addresses {
		key := m.textKey(path, "HOST:PORT or :PORT")
		if i == 0 {
			key.Listener = &setting.Listener{Flag: "--" + m.Section, Purpose: "listen for " + m.Title + " clients"}
		}

		keys = append(keys, key)
	}

	for _, path := range m.Lists {
		v := setting.Value{Kind: setting.KindList, Expected: "a list", Reset: func() { m.setNeeded(path, false) }}
		v.New = func(string) (setting.Value, func()) { return ignored, func() { m.setNeeded(path, true) } }
		keys = append(keys, setting.Key{Path: path, Value: v})
	}

	return keys
}

func (m *Missing) textKey(path, expected string) setting.Key {
	return setting.Key{Path: path, Value: setting.Text(new(string), expected, func(text string) error {
		m.setNeeded(path, text != "")
		return nil
	})}
}

func (m *Missing) setNeeded(path string, needed bool) {
	m.needed = slices.DeleteFunc(m.needed, func(p string) bool { return p == path })
	if needed {
		m.needed = append(m.needed, path)
	}
}

// Validate implements Component.
func (m *Missing) Validate(_ *Site, problems *setting.Problems) {
	for _, path := range m.needed {
		problems.Add(path, "this is a lean build without %s; remove the setting, or install the full build", m.Title)
	}
}

// Open implements Component.
func (m *Missing) Open(*Env) (Hooks, error) {
	if m.Subscriptions.Prefix == "" {
		return Hooks{}, nil
	}

	return Hooks{
		SystemSubscription: func(_ edge.TopicName, subscription string) edge.SystemSubscription {
			if !strings.HasPrefix(subscription, m.Subscriptions.Prefix) {
				return edge.SystemSubscription{}
			}

			return m.System
		},
		DescribeHolder: func(h broker.Holder) string {
			if !strings.HasPrefix(h.Name, m.Subscriptions.Prefix) {
				return ""
			}

			return DescribeBacklog(h, "A subscription of "+m.Title,
				"install the full build, or run "+DeleteCommand(h, true))
		},
	}, nil
}

// Start implements Component.
func (m *Missing) Start(env *Env) error {
	if m.Subscriptions.Prefix == "" {
		return nil
	}

	m.broker = env.Broker
	if err := m.Subscriptions.Switch(m.broker, func(edge.TopicName, bool) bool { return true }); err != nil {
		env.Log.Warn("failed to suspend the subscriptions of a missing component; the next start tries again",
			"component", m.Section, "err", err)
	}

	return nil
}

// Health code component_missing (Broker, info): This [lean build](docs/guides/install.md#the-lean-build) keeps
// subscriptions of Kafka groups or rules. They collect nothing new.
// Action: Install the full build, or run the command in the message.

// Problems implements Component.
func (m *Missing) Problems(edge.Problems) (problems edge.Problems) {
	if kept := m.Subscriptions.DescribeSuspended(m.broker, "install the full build", true); kept != "" {
		problems.Add("component_missing", edge.SeverityInfo, "this is a lean build, so the subscriptions of %s %s",
			m.Title, kept)
	}

	return problems
}
