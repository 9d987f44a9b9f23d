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
	"wayside/edge"
	"wayside/edge/frontend/auth"
	"wayside/edge/frontend/listener"
	"wayside/edge/units"
)

// maxKeyFile bounds the size of a key or token file, in bytes.
const maxKeyFile = 64 << 10

func (a *App) tokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Create and verify authentication tokens (JWT)",
		Long:  "Keys and tokens are interchangeable with those of Apache Pulsar.",
		Args:  unknownCommand,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(a.tokenKeygenCommand(), a.tokenCreateCommand(), a.tokenVerifyCommand())
	return c
}

func (a *App) tokenKeygenCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "keygen FILE",
		Short:   "Generate a secret key for auth.token.secret_key_file",
		Long:    "Writes the key to FILE, which must not exist. To let a broker verify tokens without being able to create them, generate a key pair with openssl or Pulsar's tools instead and set auth.token.public_key_file.",
		Example: "  wayside token keygen /etc/wayside/token.key",
		Args:    exactlyOne("FILE"),
		RunE:    func(_ *cobra.Command, args []string) error { return writeKey(args[0], auth.NewSecret()) },
	}
}

func (a *App) tokenCreateCommand() *cobra.Command {
	key, expires := "", ""
	c := &cobra.Command{
		Use:     "create ROLE",
		Short:   "Create a token for a role",
		Example: "  wayside token create pump-7 --key /etc/wayside/token.key --expires 365d > pump-7.token",
		Args:    exactlyOne("ROLE"),
	}
	c.Flags().StringVar(&key, "key", "", "sign with the secret or private key in `FILE`")
	c.Flags().StringVar(&expires, "expires", "", "token lifetime as a `DURATION`, such as 36h or 365d (default: no expiry)")
	c.RunE = func(_ *cobra.Command, args []string) error {
		var until time.Time
		if expires != "" {
			d, err := units.ParseDuration(expires)
			if err != nil || d <= 0 {
				return exit.New(exit.Usage, "invalid usage", "--expires "+expires, "expected a duration such as 36h or 365d")
			}
			until = time.Now().Add(d)
		}
		secret, err := a.readKey(key, "--key")
		if err != nil {
			return err
		}
		token, err := auth.Sign(secret, args[0], until)
		if err != nil {
			return exit.New(exit.Usage, "cannot create a token", key, err.Error())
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
		Short:   "Verify a token and print its role and expiry",
		Long:    "FILE contains the token. Use - to read standard input.\n\nExit status: 1 if a broker with this key would reject the token.",
		Example: "  wayside token verify pump-7.token --key /etc/wayside/token.key",
		Args:    exactlyOne("FILE"),
	}
	c.Flags().StringVar(&key, "key", "", "verify with the secret or public key in `FILE`")
	asJSON := jsonFlag(c)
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
			return exit.New(exit.Failure, "invalid token", args[0], err.Error())
		}
		until := "no expiry"
		if !login.Expires.IsZero() {
			until = "expires " + listener.FormatTime(login.Expires)
		}
		return a.printResult(*asJSON, struct {
			Role    string    `json:"role"`
			Expires time.Time `json:"expires,omitzero"`
		}{login.Role, login.Expires}, a.sentence("role %s, %s", login.Role, until))
	}
	return c
}

// readKey reads a small file, or standard input for "-".
func (a *App) readKey(name, flag string) ([]byte, error) {
	if name == "" {
		return nil, exit.New(exit.Usage, "invalid usage", "missing "+flag, "specify a file")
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
		return exit.New(exit.Failure, "file already exists", name, "existing tokens may depend on it; choose another name or remove it")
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
