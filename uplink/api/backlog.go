package api

import "wayside/edge/units"

// DescribeBacklog returns a text such as "3 messages". It begins with "up to" if some of the messages are unread, so
// that a filter may not select them.
func DescribeBacklog(messages, unread int64) string {
	if unread > 0 {
		return "up to " + units.Count(messages, "message")
	}

	return units.Count(messages, "message")
}
