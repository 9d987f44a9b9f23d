package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"

	"wayside/uplink"
)

// renewed is a file that may be replaced while the broker runs, or two that belong together.
// It is read for each connection to the cloud, and each of a client that it is about. Whoever replaces it may be half done then, or
// may lose power: what is missing, torn or does not match leaves in force what was read before.
type renewed struct {
	key   string // in the configuration
	names []string
	check func(data []byte) error
	log   *slog.Logger

	mu      sync.Mutex
	good    []byte // what was read last, nil for nothing yet
	problem string // with what is there now, "" for none
}

// read returns the last good content. An error names the file.
func (f *renewed) read() ([]byte, error) {
	var data []byte
	var err error
	for _, name := range f.names {
		part, bad := os.ReadFile(name)
		if bad != nil {
			err = fmt.Errorf("%s: %s", name, reason(bad))
			break
		}
		if data != nil { // behind the last there is nothing: a key may be any bytes
			data = append(data, '\n')
		}
		data = append(data, part...)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil && !bytes.Equal(data, f.good) {
		if err = f.check(data); err != nil {
			err = fmt.Errorf("%s: %w", strings.Join(f.names, " and "), err)
		}
	}
	switch {
	case err == nil:
		if f.good != nil && !bytes.Equal(data, f.good) {
			f.log.Info("a renewed file is taken", "key", f.key, "file", f.names[0])
		}
		if f.problem = ""; !bytes.Equal(data, f.good) {
			f.good = data
		}
	case f.good == nil:
		return nil, err
	case f.problem != err.Error():
		f.problem = err.Error()
		f.log.Warn("a renewed file cannot be used, what it held before stays in force", "key", f.key, "problem", f.problem)
	}
	return f.good, nil
}

// complaint says what is wrong with the file that is there now, "" for nothing.
func (f *renewed) complaint() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.problem == "" {
		return ""
	}
	return f.key + ": " + f.problem + "; what it held before stays in force"
}

// cloudAuth is how the uplink proves who it is, and whom it trusts, with the files for that.
func cloudAuth(c *Config, log *slog.Logger) (a uplink.Auth, files []*renewed) {
	u := c.Uplink
	from := func(key string, check func([]byte) error, names ...string) func() ([]byte, error) {
		f := &renewed{key: key, names: names, check: check, log: log}
		files = append(files, f)
		return f.read
	}
	switch {
	case u.Token != "":
		a.Token = func() (string, error) { return u.Token, nil }
	case u.TokenFile != "":
		read := from("uplink.auth.token_file", checkSecret, u.TokenFile)
		a.Token = func() (string, error) { return text(read()) }
	case u.CertFile != "":
		read := from("uplink.auth.tls", checkPair, u.CertFile, u.KeyFile)
		a.Certificate = func() (*tls.Certificate, error) {
			data, err := read()
			if err != nil {
				return nil, err
			}
			pair, err := tls.X509KeyPair(data, data)
			return &pair, err
		}
	case u.User != "":
		read := func() ([]byte, error) { return []byte(u.Password), nil }
		if u.PasswordFile != "" {
			read = from("uplink.auth.basic.password_file", checkSecret, u.PasswordFile)
		}
		a.Basic = func() (string, string, error) {
			password, err := text(read())
			return u.User, password, err
		}
	case u.ClientFile != "":
		a.OAuth2 = &uplink.OAuth2{Issuer: u.Issuer, Audience: u.Audience, Scope: u.Scope, Key: from("uplink.auth.oauth2.key_file", checkClient, u.ClientFile)}
	}
	if u.CAFile != "" {
		a.Roots = from("uplink.tls.ca_file", checkRoots, u.CAFile)
	}
	a.ServerName = u.ServerName
	return a, files
}

// text is a secret without the line's end that editors add.
func text(data []byte, err error) (string, error) { return strings.TrimSpace(string(data)), err }

func checkSecret(data []byte) error {
	if len(bytes.TrimSpace(data)) == 0 {
		return errors.New("is empty")
	}
	return nil
}

// checkWhole finds a file of certificates that was not written to its end.
func checkWhole(data []byte) error {
	if bytes.Count(data, []byte("-----BEGIN ")) != bytes.Count(data, []byte("-----END ")) {
		return errors.New("ends in the middle of a certificate or key")
	}
	return nil
}

func checkPair(data []byte) error {
	if err := checkWhole(data); err != nil {
		return err
	}
	_, err := tls.X509KeyPair(data, data)
	return err
}

func checkRoots(data []byte) error {
	if err := checkWhole(data); err != nil {
		return err
	}
	if !x509.NewCertPool().AppendCertsFromPEM(data) {
		return errors.New("holds no certificate")
	}
	return nil
}

func checkClient(data []byte) error {
	var key struct {
		ID     string `json:"client_id"`
		Secret string `json:"client_secret"`
	}
	if json.Unmarshal(data, &key) != nil || key.ID == "" || key.Secret == "" {
		return errors.New("is no key file: JSON with client_id and client_secret")
	}
	return nil
}
