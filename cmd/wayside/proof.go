package main

import "github.com/spf13/cobra"

// prove gives commands that ask a broker their flags for that.
func (m *Main) prove(commands ...*cobra.Command) {
	for _, c := range commands {
		flags := c.PersistentFlags()
		flags.StringVar(&m.credentials.TokenFile, "token-file", "", "`FILE` with the token that shows the broker who you are")
		flags.StringVar(&m.credentials.CAFile, "ca-file", "", "`FILE` with the authorities that a broker with TLS is checked against; without it the system's")
	}
}
