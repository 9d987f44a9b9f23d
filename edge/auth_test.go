package edge

import "testing"

func TestSetPasswordRecognizesTokens(t *testing.T) {
	for _, c := range []struct{ password, method, data string }{
		{"eyJhbGciOiJIUzI1NiJ9.e30.c2ln", "token", "eyJhbGciOiJIUzI1NiJ9.e30.c2ln"},
		{"eyJhbGciOiJIUzI1NiJ9.e30", "basic", "pump:eyJhbGciOiJIUzI1NiJ9.e30"},
		{"a.b.c", "basic", "pump:a.b.c"},
		{"", "basic", "pump:"},
	} {
		var got Credentials
		got.SetPassword("pump", []byte(c.password))
		if got.Method != c.method || string(got.Data) != c.data {
			t.Errorf("SetPassword(%q) = %s %q, want %s %q", c.password, got.Method, got.Data, c.method, c.data)
		}
	}
}
