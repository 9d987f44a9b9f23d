package rest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"mime"
	"net"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"wayside/edge"
)

// TopicName returns the topic in the path of r, or a 412 error if the name is invalid. The topic is
// persistent unless the route's pattern has the segment "non-persistent". The path is decoded once,
// so any remaining escapes are part of the name.
func TopicName(r *http.Request) (edge.TopicName, error) {
	domain := edge.Persistent
	if strings.Contains(r.Pattern, "/"+edge.NonPersistent+"/") {
		domain = edge.NonPersistent
	}

	tenant := r.PathValue("tenant")
	namespace := r.PathValue("namespace")
	local := r.PathValue("topic")
	if _, err := NamespaceName(r); err != nil {
		return edge.TopicName{}, err
	}

	if !utf8.ValidString(local) {
		return edge.TopicName{}, Errorf(http.StatusPreconditionFailed, "Topic name is not valid UTF-8")
	}

	return edge.NewTopicName(domain, tenant, namespace, local)
}

// NamespaceName returns "tenant/namespace" from the path of r, or a 412 error if the name is
// invalid.
func NamespaceName(r *http.Request) (string, error) {
	tenant := r.PathValue("tenant")
	namespace := r.PathValue("namespace")
	if !edge.ValidPart(tenant) || !edge.ValidPart(namespace) {
		return "", Errorf(http.StatusPreconditionFailed, "Namespace name is not valid")
	}

	return tenant + "/" + namespace, nil
}

// maxSubscriptionName bounds a subscription name in bytes, because it is part of a key in the
// store.
const maxSubscriptionName = 512

// SubscriptionName returns the subscription in the path of r, or a 412 error if the name is
// invalid. It may contain any character.
func SubscriptionName(r *http.Request) (string, error) {
	name := r.PathValue("subscription")
	if name == "" || len(name) > maxSubscriptionName || !utf8.ValidString(name) {
		return "", Errorf(http.StatusPreconditionFailed, "Subscription name must be 1 to %d bytes of UTF-8",
			maxSubscriptionName)
	}

	return name, nil
}

// BoolParam reports whether a query parameter is "true", ignoring case.
func BoolParam(r *http.Request, name string) bool {
	return strings.EqualFold(r.URL.Query().Get(name), "true")
}

// BoolParamOr is like BoolParam, but returns absent if the parameter is missing.
func BoolParamOr(r *http.Request, name string, absent bool) bool {
	if !r.URL.Query().Has(name) {
		return absent
	}

	return BoolParam(r, name)
}

// DecodeBody unmarshals the JSON body of r into value and reports whether there was a body. An
// empty body and null count as none. Unknown fields are ignored, and trailing data is an error.
func DecodeBody(r *http.Request, value any) (present bool, err error) {
	data, err := io.ReadAll(r.Body)
	if err != nil {
		if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
			return false, Errorf(http.StatusRequestEntityTooLarge, "Body is larger than %d bytes", tooLarge.Limit)
		}

		return false, Errorf(http.StatusBadRequest, "Body could not be read")
	}

	data = bytes.TrimSpace(data)
	if len(data) == 0 || string(data) == "null" {
		return false, nil
	}

	if !isJSONType(r.Header.Get("Content-Type")) {
		return false, Errorf(http.StatusUnsupportedMediaType, "Content type must be application/json")
	}

	if !utf8.Valid(data) { // encoding/json would replace the bytes silently
		return false, Errorf(http.StatusBadRequest, "Body is not valid UTF-8")
	}

	if err := json.Unmarshal(data, value); err != nil {
		return false, InvalidBody(err)
	}

	return true, nil
}

// DecodeStrict is like DecodeBody for an object that may have only the allowed fields. Wayside's
// own endpoints use it; Pulsar's must tolerate the additional fields of newer clients.
func DecodeStrict(r *http.Request, value any, allowed ...string) error {
	var raw json.RawMessage
	if present, err := DecodeBody(r, &raw); err != nil || !present {
		return err
	}

	var fields map[string]json.RawMessage
	if err := cmp.Or(json.Unmarshal(raw, &fields), json.Unmarshal(raw, value)); err != nil {
		return InvalidBody(err)
	}

	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if !slices.Contains(allowed, name) {
			return Errorf(http.StatusBadRequest, "Body has the unknown field %.64q; this endpoint accepts %q",
				name, allowed)
		}
	}

	return nil
}

// UnmarshalKnown is like json.Unmarshal, but fails for a non-empty object without any field of value.
// Such an object would otherwise be applied as the zero value.
func UnmarshalKnown(data []byte, value any) error {
	if err := json.Unmarshal(data, value); err != nil {
		return err
	}

	var fields map[string]json.RawMessage
	typ := reflect.TypeOf(value).Elem()
	if typ.Kind() != reflect.Struct || json.Unmarshal(data, &fields) != nil || len(fields) == 0 {
		return nil
	}

	for field := range typ.Fields() {
		tag, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		for name := range fields {
			if strings.EqualFold(name, cmp.Or(tag, field.Name)) {
				return nil
			}
		}
	}

	return errors.New("the object has no known field")
}

// isJSONType reports whether a body with this content type is read as JSON. That includes a missing
// type and text/plain, which Pulsar also accepts.
func isJSONType(contentType string) bool {
	media, _, err := mime.ParseMediaType(cmp.Or(contentType, "application/json"))
	return err == nil && (slices.Contains([]string{"text/plain", "application/json", "text/json"}, media) ||
		strings.HasSuffix(media, "+json"))
}

// describeJSONError describes err in terms of the JSON document instead of Go types.
func describeJSONError(err error) string {
	if t, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		where := "the value"
		if t.Field != "" {
			where = strconv.Quote(t.Field)
		}

		if t.Value == "array" || t.Value == "object" {
			return fmt.Sprintf("%s cannot be an %s", where, t.Value)
		}

		return fmt.Sprintf("%s cannot be a %s", where, t.Value)
	}

	return err.Error()
}

// Int is an integer in any form that Pulsar 4.0.7 accepts: 2, 2.0 or "2".
type Int int64

// UnmarshalJSON accepts whole numbers that fit in an int64. null leaves n unchanged.
func (n *Int) UnmarshalJSON(data []byte) error {
	s := string(bytes.TrimSpace(data))
	if s == "null" {
		return nil
	}

	if unquoted, err := strconv.Unquote(s); err == nil {
		s = strings.TrimSpace(unquoted)
	}

	if i, err := strconv.ParseInt(s, 10, 64); err == nil {
		*n = Int(i)
		return nil
	}

	f, err := strconv.ParseFloat(s, 64)
	if err != nil || f != math.Trunc(f) || math.Abs(f) >= 1<<63 {
		return errors.New("expected an integer")
	}

	*n = Int(f)

	return nil
}

// InvalidBody returns the 400 error for a body that failed to unmarshal with err.
func InvalidBody(err error) error {
	return Errorf(http.StatusBadRequest, "Body is invalid: %s", describeJSONError(err))
}

// DecodeValue reads a JSON body that must be present, and applies CoerceScalars to it.
func DecodeValue(r *http.Request) (json.RawMessage, error) {
	var raw json.RawMessage
	present, err := DecodeBody(r, &raw)
	if err != nil {
		return nil, err
	}

	if !present {
		return nil, ErrEmptyBody
	}

	return CoerceScalars(raw), nil
}

// TxnID returns the transaction in the path wildcards {most} and {least}, or a 412 error.
func TxnID(r *http.Request) (id edge.TxnID, err error) {
	if id.Most, err = strconv.ParseUint(r.PathValue("most"), 10, 64); err == nil {
		id.Least, err = strconv.ParseUint(r.PathValue("least"), 10, 64)
	}

	if err != nil {
		return id, Errorf(http.StatusPreconditionFailed, "A transaction ID must be two unsigned integers")
	}

	return id, nil
}

// SplitHostPort is like net.SplitHostPort, but returns an empty port if address has none.
func SplitHostPort(address string) (host, port string) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return strings.Trim(address, "[]"), ""
	}

	return host, port
}

// CoerceScalars converts strings that spell an integer or a boolean, as Pulsar does, and writes
// whole numbers as integers. It converts a single value, or the fields of an object.
func CoerceScalars(raw json.RawMessage) json.RawMessage {
	var fields map[string]json.RawMessage
	if json.Unmarshal(raw, &fields) != nil || fields == nil {
		return coerceScalar(raw)
	}

	for name, field := range fields {
		fields[name] = coerceScalar(field)
	}

	object, _ := Marshal(fields) // every field is valid JSON

	return object
}

func coerceScalar(raw json.RawMessage) json.RawMessage {
	var text string
	if json.Unmarshal(raw, &text) == nil {
		text = strings.ToLower(strings.TrimSpace(text))
		if text == "true" || text == "false" {
			return json.RawMessage(text)
		}
	}

	if n := new(Int); string(raw) != "null" && n.UnmarshalJSON(raw) == nil {
		return strconv.AppendInt(nil, int64(*n), 10)
	}

	return raw
}

// propertyValue is the value of a property. Numbers and booleans are converted to text.
type propertyValue string

// UnmarshalJSON rejects arrays and objects.
func (v *propertyValue) UnmarshalJSON(data []byte) error {
	var text string
	if json.Unmarshal(data, &text) == nil {
		*v = propertyValue(text)
		return nil
	}

	if data[0] == '{' || data[0] == '[' {
		return errors.New("a property value must be a string")
	}

	*v = propertyValue(data)

	return nil
}

// DecodeProperties reads a body that is an object of properties. Without a body, it returns an
// empty map.
func DecodeProperties(r *http.Request) (map[string]string, error) {
	var in map[string]propertyValue
	if _, err := DecodeBody(r, &in); err != nil {
		return nil, err
	}

	properties := make(map[string]string, len(in))
	for k, v := range in {
		properties[k] = string(v)
	}

	return properties, nil
}
