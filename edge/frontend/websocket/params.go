package websocket

import (
	"cmp"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"wayside/edge/admin/rest"
)

// maxName limits the names of producers and consumers, in bytes.
const maxName = 2 << 10

// params reads query parameters and keeps the first error. Like Pulsar, it ignores unknown ones.
type params struct {
	url.Values
	err error
}

func newParams(r *http.Request) *params {
	values, err := url.ParseQuery(r.URL.RawQuery)
	p := &params{Values: values}
	if err != nil { // its text could contain a part of the token
		p.invalid("the query string is not URL-encoded correctly")
	}

	return p
}

func (p *params) invalid(format string, args ...any) {
	p.err = cmp.Or(p.err, rest.Errorf(http.StatusBadRequest, "Invalid query params: "+format, args...))
}

// unsupported rejects a feature of Pulsar that is not implemented, if it was requested.
func (p *params) unsupported(requested bool, feature string) {
	if requested {
		p.err = cmp.Or(p.err, rest.Errorf(http.StatusNotImplemented,
			"The WebSocket API does not support %s: use a Pulsar client", feature))
	}
}

// number returns an integer from lowest to highest, or absent.
func (p *params) number(name string, absent, lowest, highest int64) int64 {
	if !p.Has(name) {
		return absent
	}

	n, err := strconv.ParseInt(p.Get(name), 10, 64)
	if err != nil || n < lowest || n > highest {
		p.invalid("%s must be an integer from %d to %d", name, lowest, highest)
	}

	return n
}

// count returns a non-negative integer, or absent.
func (p *params) count(name string, absent int) int {
	return int(p.number(name, int64(absent), 0, math.MaxInt32))
}

func (p *params) millis(name string, absent int) time.Duration {
	return time.Duration(p.count(name, absent)) * time.Millisecond
}

// choice returns the index of the parameter's value among values. The default is the first.
func (p *params) choice(name string, values ...string) int {
	i := slices.Index(values, p.Get(name))
	if i < 0 && p.Has(name) {
		p.invalid("%s must be one of %s", name, strings.Join(values, ", "))
	}

	return max(i, 0)
}

func (p *params) name(name string) string {
	value := p.Get(name)
	if len(value) > maxName || !utf8.ValidString(value) {
		p.invalid("%s must be at most %d bytes of UTF-8", name, maxName)
	}

	return strings.Clone(value) // the broker must not retain the URL, which may have a token
}
