package rest

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"strconv"
	"time"
)

// Text is an answer that is no JSON value although it is called so, as Pulsar does with
// "ok", versions and bundle ranges.
type Text string

// Empty answers 200 without a body and without a content type: a value that is unset
// (protocol 5.1).
type Empty struct{}

// statusResponse answers with another status than 200.
type statusResponse struct {
	status int
	body   any
}

// WithStatus returns a Handler value that answers with body and a status other than 200.
func WithStatus(status int, body any) any { return statusResponse{status, body} }

// writeResponse answers a request that went well: nil is 204, everything else 200 and JSON.
func writeResponse(w http.ResponseWriter, value any) error {
	status := http.StatusOK
	if s, ok := value.(statusResponse); ok {
		status, value = s.status, s.body
	}
	switch v := value.(type) {
	case nil:
		w.WriteHeader(http.StatusNoContent)
		return nil
	case Empty:
		w.WriteHeader(status)
		return nil
	case Text:
		WriteBody(w, status, "application/json", []byte(v))
		return nil
	case Binary:
		if v.Release != nil {
			defer v.Release()
		}
		maps.Copy(w.Header(), v.Header)
		WriteBody(w, status, "application/octet-stream", v.Body)
		return nil
	}
	body, err := Marshal(value)
	if err != nil {
		return err
	}
	WriteBody(w, status, "application/json", body)
	return nil
}

// Marshal is json.Marshal with < > & as they are: reasons and names hold them.
func Marshal(value any) ([]byte, error) {
	var buf bytes.Buffer
	enc := json.NewEncoder(&buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(value); err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n")), nil
}

// WriteBody sends a body. That the client is gone by then is nobody's error.
func WriteBody(w http.ResponseWriter, status int, kind string, body []byte) {
	w.Header().Set("Content-Type", kind)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body)
}

// ErrorBody is the body of every refusal.
type ErrorBody struct {
	Reason string `json:"reason"`
}

// FormatMillis is milliseconds since 1970 as text; 0, never, is the epoch itself.
func FormatMillis(ms int64) string { return FormatTime(time.UnixMilli(ms)) }

func FormatTime(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// Binary is an entry as it is answered.
type Binary struct {
	Header  http.Header
	Body    []byte
	Release func() // if not nil, must be called once the body has been written
}

// NonNil is the slice itself, or an empty one for nil, which JSON would write as null.
func NonNil[T any](s []T) []T {
	if s == nil {
		return []T{}
	}
	return s
}

// NonNilMap is the map itself, or an empty one for nil, which JSON would write as null.
func NonNilMap(m map[string]string) map[string]string {
	if m == nil {
		return map[string]string{}
	}
	return m
}
