package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/edge/auth"
	"wayside/edge/listener"
)

// maxKeyFile bounds what is read of a key or token, in bytes.
const maxKeyFile = 64 << 10

func (a *App) tokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Make and check the tokens by which clients show who they are",
		Long:  "Keys and tokens are those of any Pulsar: what is made here is taken there, and the reverse.",
		Args:  unknownCommand,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(a.tokenKeygenCommand(), a.tokenCreateCommand(), a.tokenVerifyCommand())
	return c
}

func (a *App) tokenKeygenCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "keygen FILE",
		Short: "Make a secret that signs tokens, for auth.token.secret_key_file",
		Long: "The secret is written to FILE, which must not be there yet. A broker that shall check tokens and not be able to make\n" +
			"any takes the public one of a pair, from openssl or Pulsar's own tools.",
		Example: "  wayside token keygen /etc/wayside/token.key",
		Args:    exactlyOne("FILE"),
		RunE:    func(_ *cobra.Command, args []string) error { return writeKey(args[0], auth.NewSecret()) },
	}
}

func (a *App) tokenCreateCommand() *cobra.Command {
	key, expires := "", ""
	c := &cobra.Command{
		Use:     "create ROLE",
		Short:   "Print a token for a role",
		Example: "  wayside token create pump-7 --key /etc/wayside/token.key --expires 365d > pump-7.token",
		Args:    exactlyOne("ROLE"),
	}
	c.Flags().StringVar(&key, "key", "", "`FILE` with the secret or private key that signs it")
	c.Flags().StringVar(&expires, "expires", "", "how long it holds, such as 36h or 365d; without it for ever")
	c.RunE = func(_ *cobra.Command, args []string) error {
		var until time.Time
		if expires != "" {
			d, err := units.ParseDuration(expires)
			if err != nil || d <= 0 {
				return exit.New(exit.Usage, "wrong usage", "--expires "+expires, "write a duration such as 36h or 365d")
			}
			until = time.Now().Add(d)
		}
		secret, err := a.readKey(key, "--key")
		if err != nil {
			return err
		}
		token, err := auth.Sign(secret, args[0], until)
		if err != nil {
			return exit.New(exit.Usage, "cannot make a token", key, err.Error())
		}
		fmt.Fprintln(a.Stdout, token)
		return nil
	}
	return c
}

func (a *App) tokenVerifyCommand() *cobra.Command {
	key := ""
	c := &cobra.Command{
		Use:     "verify FILE",
		Short:   "Tell the role of a token and until when it holds; exit 1 if a broker would refuse it",
		Long:    "FILE holds the token; - reads it from standard input.",
		Example: "  wayside token verify pump-7.token --key /etc/wayside/token.key",
		Args:    exactlyOne("FILE"),
	}
	c.Flags().StringVar(&key, "key", "", "`FILE` with the secret or the public key")
	c.RunE = func(c *cobra.Command, args []string) error {
		secret, err := a.readKey(key, "--key")
		if err != nil {
			return err
		}
		token, err := a.readKey(args[0], "FILE")
		if err != nil {
			return err
		}
		login, err := auth.New(auth.ConfigForKey(secret, time.Now)).Authenticate(c.Context(), edge.Credentials{Method: "token", Data: token})
		if err != nil {
			return exit.New(exit.Failure, "a broker with this key would refuse it", args[0], err.Error())
		}
		until := "for ever"
		if !login.Expires.IsZero() {
			until = "until " + listener.FormatTime(login.Expires)
		}
		fmt.Fprintf(a.Stdout, "role %s, %s\n", tty.Escape(login.Role), until)
		return nil
	}
	return c
}

// readKey reads a small file, or standard input for "-".
func (a *App) readKey(name, flag string) ([]byte, error) {
	if name == "" {
		return nil, exit.New(exit.Usage, "wrong usage", "no "+flag, "name the file")
	}
	in := a.Stdin
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, exit.New(exit.Usage, "cannot read", name, exit.OSReason(err))
		}
		defer f.Close()
		in = f
	}
	data, err := io.ReadAll(io.LimitReader(in, maxKeyFile))
	if err != nil {
		return nil, exit.New(exit.Usage, "cannot read", name, exit.OSReason(err))
	}
	return data, nil
}

func writeKey(name string, data []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return exit.New(exit.Failure, "file is there already", name, "tokens may have been made with it: name another one, or take it away")
	}
	if err == nil {
		_, err = f.Write(data)
		err = errors.Join(err, f.Sync(), f.Close())
	}
	if err != nil {
		return exit.New(exit.Failure, "cannot write", name, exit.OSReason(err))
	}
	return nil
}
