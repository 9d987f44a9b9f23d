package setting

import (
	"errors"
	"strings"

	"wayside/edge/pattern/filter"
)

// MQTTFilters returns an MQTT topic filter or a list of them. The caller must check their syntax.
func MQTTFilters(p *filter.List) Value {
	return Value{
		Kind: KindList, OneOrMore: true, Expected: "an MQTT topic filter, or a list of them", variable: p,
		Reset: func() { *p = "" },
		Members: func() (all []Key) {
			for _, f := range p.All() {
				all = append(all, Key{Value: listedFilter(&f)})
			}

			return all
		},
		New: func(string) (Value, func()) {
			var f string
			return listedFilter(&f), func() { *p = p.With(f) }
		},
	}
}

func listedFilter(p *string) Value {
	return Text(p, "an MQTT topic filter", func(s string) error {
		switch {
		case s == "":
			return errors.New("must not be empty")
		case strings.ContainsRune(s, 0):
			return errors.New("must not contain a null character")
		}

		return nil
	})
}
