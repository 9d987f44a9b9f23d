package messages

import (
	"errors"
	"testing"
)

func TestAdviceFitsTheError(t *testing.T) {
	for want, err := range map[string]error{
		"first; second": errors.Join(errors.New("first"), errors.New("second")),
		"AuthorizationError: the name is reserved": errors.New("AuthorizationError: the name is reserved"),
	} {
		if got := withAdvice(err); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
