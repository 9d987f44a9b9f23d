package uplink

import (
	"fmt"
	"testing"

	"wayside/uplink/internal/plan"
	"wayside/wire/pulsarpb"
)

func TestReadBackRetriesErrorsOtherThanDenial(t *testing.T) {
	for code, final := range map[pulsarpb.ServerError]bool{pulsarpb.ServerError_AuthorizationError: true, pulsarpb.ServerError_MetadataError: false} {
		if f := plan.NewScan(&plan.ReadbackQuery{To: 1}, nil).Result(markDenied(fmt.Errorf("server error: %v: no", code))); (f.Err == nil) != final || (f.Inconclusive != "") != final {
			t.Errorf("%v: %+v", code, f)
		}
	}
}
