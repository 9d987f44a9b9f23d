package command

import (
	"cmp"
	"path/filepath"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

// CloudHelp is a paragraph for the help of a command whose [Target] prefers the cloud.
const CloudHelp = "Without --url and -c, the command takes the cloud as wayside fleet add does: from --cloud, or " +
	"from the variables SERVICE_URL, ADMIN_URL, CURL_CA_BUNDLE and TENANT, or else it uses the local broker. For that " +
	"cloud, it reads the token " + adminclient.OperatorToken + " beside the file of --cloud, or the tenant's beside " +
	"ADMIN_TOKEN_FILE, or else the one in the current directory. If TOKEN_KEY_FILE is readable, the command sends " +
	"only a token that this key has signed. Otherwise, the token must be beside ADMIN_TOKEN_FILE, or beside the file " +
	"of --cloud or ADMIN_ENV."

// Target chooses the broker of a command that uses the Pulsar protocol: that of --url, the cloud of the administrator's
// variables, or the local one.
type Target struct {
	// PrefersCloud makes the variables apply without --url and --cloud. Set it before AddFlags.
	PrefersCloud bool

	// These fields are complete after Choose.
	URL        string // the service URL, or "" for the local broker
	URLName    string // the flag or the variable that has set URL
	ConfigFile string // names the local broker, like the value of -c
	AdminURL   string // "" unless the broker is the cloud of the variables
	Tenant     string // of the fleet, or ""
	IsLocalHub bool   // the broker is the local one, and is a hub

	cloudFile string // the value of --cloud
	flags     *pflag.FlagSet
}

// AddFlags adds --url, --cloud and --config to c, and --tenant if t prefers the cloud.
func (t *Target) AddFlags(c *cobra.Command) {
	t.flags = c.Flags()
	defaultBroker := "the local broker"
	if t.PrefersCloud {
		defaultBroker = "$SERVICE_URL, or else the local broker"
		t.flags.StringVar(&t.Tenant, "tenant", "", "the fleet's `TENANT` (default: $TENANT, or that of the hub)")
	}

	t.flags.StringVar(&t.URL, "url", "", "service `URL` of a Wayside or Pulsar broker (default: "+defaultBroker+")")
	BindEnv(t.flags, "url", config.EnvURL)
	t.flags.StringVar(&t.cloudFile, "cloud", "",
		"use the cloud whose variables are in `FILE`, with that cloud's "+adminclient.OperatorToken)
	AddConfigFlag(t.flags, &t.ConfigFile)
}

// Choose completes t, and the token and the CA of env.Credentials. It makes no request.
func (t *Target) Choose(env *Env) error {
	variables, err := t.findVariables(env)
	if err != nil {
		return exit.New(exit.Usage, "invalid variables", "the cloud", err.Error())
	}

	serviceURL := variables.Get("SERVICE_URL")
	namesCloud := cmp.Or(serviceURL, variables.Get("ADMIN_URL"), variables.File) != ""
	// --cloud is on the command line, so it replaces $WAYSIDE_URL.
	hasURL := t.URL != "" && (t.cloudFile == "" || t.flags.Changed("url"))
	t.URLName = "--url"
	t.Tenant = cmp.Or(t.Tenant, variables.Get("TENANT"))

	switch {
	case hasURL && t.URL != serviceURL: // The operator's token is not for this broker.
	case !namesCloud:
		t.useLocalBroker(env)
	case serviceURL == "":
		return Invalid("missing SERVICE_URL", "the variables name a cloud, but not its service URL; set it, or pass --url")
	default:
		t.useCloud(env, variables)
	}

	if t.URL != "" {
		env.Credentials.CAFile = cmp.Or(env.Credentials.CAFile, variables.Get("CURL_CA_BUNDLE"))
	}

	return nil
}

// findVariables returns no variables for a command that stays local.
func (t *Target) findVariables(env *Env) (adminclient.Variables, error) {
	isRemote := t.URL != "" || t.cloudFile != ""
	if !isRemote && (!t.PrefersCloud || t.flags.Changed("config")) {
		return adminclient.Variables{}, nil
	}

	return adminclient.FindVariables(env.LookupEnv, t.cloudFile)
}

func (t *Target) useLocalBroker(env *Env) {
	if !t.PrefersCloud {
		return
	}

	hubTenant := loadLeniently(env, env.ConfigFile(t.ConfigFile)).HubTenant()
	t.IsLocalHub = hubTenant != ""
	t.Tenant = cmp.Or(t.Tenant, hubTenant)
}

func (t *Target) useCloud(env *Env, variables adminclient.Variables) {
	t.URL = variables.Get("SERVICE_URL")
	t.URLName = "SERVICE_URL"
	t.AdminURL = variables.Get("ADMIN_URL")

	credentials := &env.Credentials
	if credentials.User == "" && credentials.TokenFile == "" {
		credentials.TokenFile = adminclient.FindOperatorToken(variables, t.Tenant)
	}

	// A hub's admin.env names no tenant. Its configuration is beside its key for tokens.
	key := variables.Get("TOKEN_KEY_FILE")
	if key == "" {
		return
	}

	hubFile := filepath.Join(filepath.Dir(key), "wayside.yaml")
	hub := loadLeniently(env, hubFile)
	t.Tenant = cmp.Or(t.Tenant, hub.HubTenant())

	// The administrator of a hub on this machine needs no token, because the hub has a socket.
	isThatHub := hub.IsHub() && t.URL == config.LocalURL("pulsar", hub.Listen.Pulsar)
	if isThatHub && credentials.User == "" && credentials.TokenFile == "" {
		t.URL = ""
		t.AdminURL = ""
		t.ConfigFile = hubFile
		t.IsLocalHub = true
	}
}

// loadLeniently ignores errors, because a broker keeps running while its file has some.
func loadLeniently(env *Env, file string) *config.Config {
	loaded, _ := config.Load(file, nil, config.AssumeSecrets(env.LookupEnv))
	return &loaded.Config
}

// IsCloud reports whether the broker is the cloud of the variables.
func (t *Target) IsCloud() bool { return t.URLName == "SERVICE_URL" }

// CredentialsAdvice completes the advice to authenticate.
func (t *Target) CredentialsAdvice() string {
	const flags = "with --token-file or --user NAME; "

	switch {
	case t.IsLocalHub:
		return flags + "on a hub, run this command with sudo"
	case t.IsCloud():
		return flags + "without them, this command sends " + adminclient.OperatorToken + " only if TOKEN_KEY_FILE " +
			"has signed it, or if that key is unavailable and the token is beside ADMIN_TOKEN_FILE or the file of " +
			"the cloud's variables"
	default:
		return flags + "on the gateway, use sudo and omit --url"
	}
}
