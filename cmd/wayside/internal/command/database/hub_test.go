package database

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"wayside/cmd/wayside/internal/load"
)

func TestOnlyARefusedUserIsAdvisedToUseSudo(t *testing.T) {
	for code, want := range map[string]bool{"28000": true, "42501": true, "3D000": false} {
		err := withSudoAdvice(&load.DatabaseError{Err: &pgconn.PgError{Code: code}})
		if strings.Contains(err.Error(), "run this command with sudo") != want {
			t.Errorf("the error is %q; want the advice: %v", err, want)
		}
	}
}
