package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// adminTimeout bounds the wait for a change to show in the admin API.
const adminTimeout = 20 * time.Second

// admin sends a request to the admin API. Only the status code is compared.
func admin(method, path, body string) step {
	return step{title: method + " " + path + " " + body, do: func(sess *session) error {
		code, _, err := sess.broker.Do(method, sess.expand(path), sess.expand(body))
		if err != nil {
			return err
		}

		sess.addEvent(&event{stream: "admin", text: fmt.Sprintf("%s %s: %d", method, path, code)})

		return nil
	}}
}

// topicStats requests a topic's statistics and compares the fields at the given paths.
func topicStats(topic string, fields ...string) step {
	path := "/admin/v2/" + strings.Replace(fullName(topic), "://", "/", 1) + "/stats?getPreciseBacklog=true"

	return step{title: "stats of " + topic, do: func(sess *session) error {
		code, body, err := sess.broker.Do("GET", sess.expand(path), "")
		if err != nil {
			return err
		}

		var all any
		if code == http.StatusOK {
			if err := json.Unmarshal([]byte(body), &all); err != nil {
				return err
			}
		}

		values := []string{fmt.Sprint(code)}
		for _, f := range fields {
			values = append(values, f+"="+find(all, f))
		}

		sess.addEvent(&event{stream: "admin", text: strings.Join(values, " ")})

		return nil
	}}
}

// awaitConsumers waits until subscription "s" has n consumers. Brokers notice a closed connection
// asynchronously.
func awaitConsumers(topic string, n int) step {
	path := "/admin/v2/" + strings.Replace(fullName(topic), "://", "/", 1) + "/stats"

	return step{title: fmt.Sprintf("wait for %d consumers", n), do: func(sess *session) error {
		for end := time.Now().Add(adminTimeout); time.Now().Before(end); time.Sleep(10 * tick) {
			_, body, err := sess.broker.Do("GET", sess.expand(path), "")
			if err != nil {
				return err
			}

			var all any
			if json.Unmarshal([]byte(body), &all) == nil &&
				find(all, "subscriptions/s/consumers") == fmt.Sprintf("%d elements", n) {
				return nil
			}
		}

		return fmt.Errorf("a consumer was not removed")
	}}
}

// find returns the value at a slash-separated path of keys and indexes in decoded JSON.
func find(v any, path string) string {
	for _, name := range strings.Split(path, "/") {
		switch in := v.(type) {
		case map[string]any:
			v = in[name]
		case []any:
			var i int
			if _, err := fmt.Sscan(name, &i); err != nil || i >= len(in) {
				return "none"
			}

			v = in[i]
		default:
			return "none"
		}
	}

	switch in := v.(type) {
	case []any:
		return fmt.Sprintf("%d elements", len(in))
	case nil:
		return "none"
	}

	return fmt.Sprint(v)
}
