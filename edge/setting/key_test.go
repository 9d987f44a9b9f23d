package setting

import (
	"reflect"
	"testing"
)

func TestCopyFromCopiesGroupsAndOptionalValues(t *testing.T) {
	type options struct {
		name    string
		enabled *bool
	}
	bind := func(o *options) Value {
		return Group([]Key{
			{Path: "name", Value: Text(&o.name, "a name", nil)},
			{Path: "enabled", Value: Optional(&o.enabled, Bool)},
		})
	}
	var got options
	for _, want := range []options{{"a", new(true)}, {"b", nil}} {
		bind(&got).CopyFrom(bind(&want))
		if !reflect.DeepEqual(got, want) || (want.enabled != nil && got.enabled == want.enabled) {
			t.Errorf("got %+v, want a deep copy of %+v", got, want)
		}
	}
}
