package auth

import (
	"fmt"
	"testing"

	"wayside/edge"
)

func TestConcealHidesAcceptedPasswordsAndTokens(t *testing.T) {
	const quoting = `say "open" \ sesame`
	generated, hash := GeneratePassword()
	file := "plug:" + hash + "\n"
	for user, password := range map[string]string{"quoting": quoting, "short": "boiler"} {
		hash, err := HashPassword(password)
		if err != nil {
			t.Fatal(err)
		}

		file += user + ":" + hash + "\n"
	}

	p := New(Config{Htpasswd: static([]byte(file))})
	for _, login := range []string{"plug:" + generated, "quoting:" + quoting, "short:boiler", "plug:temperature"} {
		_, _ = p.Authenticate(t.Context(), edge.Credentials{Method: "basic", Data: []byte(login)})
	}

	for text, want := range map[string]string{
		"a-" + generated + generated + "-b":          "a-[redacted][redacted]-b",
		"shortened-" + generated[:20] + "...":        "shortened-[redacted]...",
		fmt.Sprintf("producer %q is busy", quoting):  `producer "[redacted]" is busy`,
		"app eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhIn0.x": "app [redacted]",
		"home/boiler/temperature\xff":                "home/boiler/temperature\xff",
	} {
		if got := p.Conceal(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestConcealHidesAGeneratedPasswordBeforeItsUserLogsIn(t *testing.T) {
	password, hash := GeneratePassword()
	p := New(Config{Htpasswd: static([]byte("plug:" + hash + "\n"))})

	for text, want := range map[string]string{
		password:                          "[redacted]",
		"a/" + password + "/" + password:  "a/[redacted]/[redacted]",
		"app-PLUG2" + password + "X-temp": "app-[redacted]-temp",
		"BOILER2/SUPPLYWATERTEMPERATURE":  "BOILER2/SUPPLYWATERTEMPERATURE",
	} {
		if got := p.Conceal(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
