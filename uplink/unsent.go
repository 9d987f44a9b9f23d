package uplink

import (
	"encoding/json"
	"slices"
	"strings"

	"wayside/edge"
	"wayside/uplink/internal/copier"
	"wayside/uplink/internal/plan"
	"wayside/uplink/internal/progress"
	"wayside/uplink/internal/route"
)

// CountUnsent returns the messages of a stopped store that wait for the cloud, and its dead letters. After a crash,
// they can include the last ones that the cloud has confirmed. It blocks while it reads the store.
func CountUnsent(store edge.StoreView) (backlog, deadLetters int64, err error) {
	for _, log := range store.Logs() {
		cursors, err := store.Cursors(log)
		if err != nil {
			return 0, 0, err
		}

		var routes []edge.CursorState
		for name, state := range cursors {
			if strings.HasPrefix(name, route.SubscriptionPrefix) {
				routes = append(routes, state)
			}
		}

		kept, hasDeadLetters := cursors[route.DeadLetterSubscription]
		if len(routes) == 0 && !hasDeadLetters {
			continue
		}

		err = store.Scan(log, func(p edge.Position, meta edge.EntryMetadata) bool {
			waits := func(c edge.CursorState) bool { return c.HasInBacklog(p) }
			switch {
			case meta.Marker != 0 || meta.Chunk.ID > 0: // a chunked message counts once
			case hasDeadLetters && waits(kept):
				deadLetters += int64(meta.Messages)
			case !meta.Downlink && slices.ContainsFunc(routes, waits):
				backlog += int64(meta.Messages)
			}

			return true
		})
		if err != nil {
			return 0, 0, err
		}

		if log.IsRouteQueue() && len(routes) == 1 {
			sent, err := countSentOfBatch(store, log, &routes[0])
			if err != nil {
				return 0, 0, err
			}

			backlog -= sent
		}
	}

	uncopied, err := countUncopied(store)

	return backlog + uncopied, deadLetters, err
}

// countSentOfBatch returns how many messages the cloud has confirmed of the entry in which a route's cursor has
// stopped.
func countSentOfBatch(store edge.StoreView, log edge.TopicName, cursor *edge.CursorState) (sent int64, err error) {
	state, _ := progress.Decode(cursor.Attachment) // a damaged one names no entry
	if state.Next == 0 || !cursor.HasInBacklog(state.At) {
		return 0, nil
	}

	isCurrent := func(p edge.Position, meta edge.EntryMetadata) bool { return p == state.At && meta.Batch }
	err = store.ReadEach(log, isCurrent, func(e *edge.Entry) {
		if e.Index < state.Next && state.Next <= e.LastIndex() {
			sent = int64(state.Next - e.Index)
		}
	})

	return sent, err
}

// countUncopied returns the messages that MQTT routes select, and that are not in their queues yet.
func countUncopied(store edge.StoreView) (total int64, err error) {
	value, err := store.Value(copiersKey)
	if err != nil || value == nil {
		return 0, err
	}

	var plans []plan.Plan
	if err := json.Unmarshal(value, &plans); err != nil {
		return 0, err
	}

	for i := range plans {
		n, err := copier.CountUncopied(&plans[i], store)
		if err != nil {
			return 0, err
		}

		total += n
	}

	return total, nil
}
