package websocket

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"unicode/utf8"

	"wayside/edge/admin/rest"
)

// isPlain tells the ASCII characters that stand for themselves in a JSON string.
var isPlain = func() (table [256]bool) {
	for c := ' '; c < utf8.RuneSelf; c++ {
		table[c] = c != '"' && c != '\\'
	}

	return table
}()

// plainLength returns the number of plain characters with which s begins.
func plainLength(s []byte) int {
	for i, c := range s {
		if !isPlain[c] {
			return i
		}
	}

	return len(s)
}

// object is a struct that is decoded from a JSON object.
type object interface {
	// setString sets the field with exactly that JSON name, and reports whether it has. It copies value.
	setString(name, value []byte) bool
}

// unmarshal has the result and the error of json.Unmarshal, but overwrites text.
//
// encoding/json passes over a string three times, which would be half the work for a large payload. Most messages
// begin with plain strings or have nothing else, so those are taken directly, and encoding/json gets the remainder.
func unmarshal(text []byte, v object) error {
	remainder := text
	for separator := byte('{'); ; separator = ',' {
		name, after, ok := cutPlainString(remainder, separator)
		value, after, hasValue := cutPlainString(after, ':')
		if !ok || !hasValue || !v.setString(name, value) {
			break
		}

		remainder = after
	}

	if len(remainder) == len(text) {
		return json.Unmarshal(text, v)
	}

	if last := skipSpace(remainder); len(last) > 0 && last[0] == '}' && len(skipSpace(last[1:])) == 0 {
		return nil
	}

	const unknownField = `{"":""` // stands for the fields that are taken, and is shorter than any of them
	text = text[len(text)-len(remainder)-len(unknownField):]
	copy(text, unknownField)

	return json.Unmarshal(text, v)
}

// cutPlainString returns the content of a string of plain characters that follows separator at the start of text.
func cutPlainString(text []byte, separator byte) (content, after []byte, ok bool) {
	text, hasSeparator := bytes.CutPrefix(skipSpace(text), []byte{separator})
	text, opens := bytes.CutPrefix(skipSpace(text), []byte(`"`))
	if !hasSeparator || !opens {
		return nil, nil, false
	}

	n := plainLength(text)
	after, ok = bytes.CutPrefix(text[n:], []byte(`"`))

	return text[:n], after, ok
}

func skipSpace(text []byte) []byte {
	for len(text) > 0 && (text[0] == ' ' || text[0] == '\t' || text[0] == '\r' || text[0] == '\n') {
		text = text[1:]
	}

	return text
}

// writeText writes s unchanged.
func (out *output) writeText(s string) { out.write([]byte(s)) }

// writeString writes s as a JSON string.
func (out *output) writeString(s []byte) {
	out.writeText(`"`)
	plain := plainLength(s)
	out.write(s[:plain])
	s = s[plain:]

	for len(s) > 0 {
		n := min(len(s), smallText)
		for n < len(s) && n < smallText+utf8.UTFMax && !utf8.RuneStart(s[n]) {
			n++
		}

		quoted, _ := rest.Marshal(string(s[:n])) // a string is always encodable
		out.write(quoted[1 : len(quoted)-1])
		s = s[n:]
	}

	out.writeText(`"`)
}

// writeBase64 writes data as a JSON string in base64.
func (out *output) writeBase64(data []byte) {
	var encoded [1024]byte
	out.writeText(`"`)

	for len(data) > 0 {
		n := min(len(data), len(encoded)/4*3)
		out.write(base64.StdEncoding.AppendEncode(encoded[:0], data[:n]))
		data = data[n:]
	}

	out.writeText(`"`)
}
