package daemon

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/edge/activity"
	"wayside/edge/units"
)

const (
	// activeTime is how long an MQTT topic counts as active after a message. Local topics use activity.Minutes.
	activeTime = 24 * time.Hour
	// namedTopics is the number of topics that describeUnrouted lists.
	namedTopics = 5
)

// describeUnrouted names the active local topics and MQTT topics that a route of before selects, but none of after.
// It returns "" if there are none.
func (s *server) describeUnrouted(before, after *config.Config) string {
	old := s.configuredRoutes(before)
	next := s.configuredRoutes(after)
	removed := routesOnlyIn(old, next)
	added := routesOnlyIn(next, old)

	var names []string
	for _, t := range s.seenTopics() {
		i := slices.IndexFunc(removed, func(r knownRoute) bool { return r.loses(t, next) })
		if i < 0 || t.age >= activeTime {
			continue
		}

		if removed[i].Rule == "" {
			names = append(names, t.label)
		} else if !slices.ContainsFunc(added, func(r knownRoute) bool { return r.selects(t) }) { // not a renamed rule
			names = append(names, fmt.Sprintf("%s (was forwarded through rule %s)", t.label, removed[i].Rule))
		}
	}

	if len(names) == 0 {
		return ""
	}

	slices.SortFunc(names, activity.CompareNames)
	list := strings.Join(names[:min(len(names), namedTopics)], ", ")
	if len(names) > namedTopics {
		list += fmt.Sprintf(" and %d more", len(names)-namedTopics)
	}

	return fmt.Sprintf("no route selects %s any more, so new messages stay on the gateway: %s",
		units.Count(len(names), "active topic"), list)
}

func routesOnlyIn(routes, others []knownRoute) []knownRoute {
	isShared := func(r knownRoute) bool { return slices.ContainsFunc(others, r.equal) }
	return slices.DeleteFunc(slices.Clone(routes), isShared)
}
