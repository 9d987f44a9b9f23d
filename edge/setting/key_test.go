package setting

import "testing"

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
		if got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
