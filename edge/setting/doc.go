// Package setting declares configuration keys.
//
// A [Key] is the only declaration of a key: it has the path, the type and range, the default and the
// description, and it is bound to the variable that holds the value, like a flag of package flag.
//
//	{Path: "toy.greeting", Value: setting.Text(&c.greeting, "a text", nil), Default: "hello",
//		Help: `The text that each client gets first.`}
//
// This package reads no file. The command's config package works from the declarations: it decodes YAML,
// flags and environment variables, prints the values, compares them for a reload, and generates the default
// file and the reference page.
//
// A [Value] is a scalar, or a list, map or group of further values. It is bound to its variable as that is
// at the time of the call, so declare the keys again after a list or an optional value has changed.
package setting
