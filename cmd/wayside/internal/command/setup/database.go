package setup

import (
	"fmt"
	"io"
	"slices"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/config"
	"wayside/edge/setting"
)

// localDatabase is the URL of the database that docs/guides/hub.md creates on the hub.
const localDatabase = "postgresql:///wayside"

// checkDatabase validates --database as the setting hub.database. Its errors omit the URL, which can have a password.
func (o *options) checkDatabase() error {
	switch {
	case o.database == "" && o.databasePasswordFile != "":
		return command.Invalid("--database-password-file", "it requires --database")
	case o.database == "":
		return nil
	case !o.hub:
		return command.Invalid("--database", "it requires --hub")
	}

	keys := new(config.Default()).Keys()
	key := keys[slices.IndexFunc(keys, func(k setting.Key) bool { return k.Path == "hub.database" })]
	if err := key.Value.Set(o.database); err != nil {
		return command.Invalid("--database", err.Error())
	}

	return nil
}

// databaseSection returns the section hub of a hub's wayside.yaml.
func (o *options) databaseSection() string {
	if o.database == "" {
		return "# To store every reading in PostgreSQL:\n# hub:\n#   database: " + localDatabase + "\n"
	}

	text := "hub:\n  # Every reading is stored here. While the database is down, the readings wait on the hub.\n" +
		fmt.Sprintf("  database: %q\n", o.database)
	if o.databasePasswordFile != "" {
		text += fmt.Sprintf("  database_password_file: %q\n", o.path(databasePasswordFile))
	}

	return text
}

func printDatabaseSteps(w io.Writer, o *options) {
	if o.database == "" {
		fmt.Fprintf(w, "The hub keeps readings for up to 7 days. To store them in PostgreSQL, set hub.database in %s.\n",
			o.path(configFile))

		return
	}

	fmt.Fprintf(w, "The hub stores every reading in %s.\n"+
		"wayside status shows whether it can connect, and how to create a missing role or database.\n", o.database)
}
