package edge

import "testing"

func TestShellLineQuotesOnlyWordsThatNeedIt(t *testing.T) {
	got := ShellLine("A=b", "/etc/a.yaml", "", "home/#", "~x", "=x", "it's")
	if want := `A=b /etc/a.yaml '' 'home/#' '~x' '=x' 'it'\''s'`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
