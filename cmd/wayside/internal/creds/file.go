package creds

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

	"wayside/cmd/wayside/internal/exit"
)

// ReloadingFile is a file that may be replaced while the broker runs, or two that belong together.
// It is read for each connection to the cloud, and each of a client that it is about. Whoever replaces it may be half done then, or
// may lose power: what is missing, torn or does not match leaves in force what was read before.
type ReloadingFile struct {
	Key   string // in the configuration
	Paths []string
	check func(data []byte) error
	log   *slog.Logger

	mu        sync.Mutex
	lastGood  []byte // what was read last, nil for nothing yet
	lastError string // with what is there now, "" for none
}

// Read returns the last good content. An error names the file.
func (f *ReloadingFile) Read() ([]byte, error) {
	var data []byte
	var err error
	for _, name := range f.Paths {
		part, bad := os.ReadFile(name)
		if bad != nil {
			err = fmt.Errorf("%s: %s", name, exit.OSReason(bad))
			break
		}
		if data != nil { // behind the last there is nothing: a key may be any bytes
			data = append(data, '\n')
		}
		data = append(data, part...)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil && !bytes.Equal(data, f.lastGood) {
		if err = f.check(data); err != nil {
			err = fmt.Errorf("%s: %w", strings.Join(f.Paths, " and "), err)
		}
	}
	switch {
	case err == nil:
		if f.lastGood != nil && !bytes.Equal(data, f.lastGood) {
			f.log.Info("a renewed file is taken", "key", f.Key, "file", f.Paths[0])
		}
		if f.lastError = ""; !bytes.Equal(data, f.lastGood) {
			f.lastGood = data
		}
	case f.lastGood == nil:
		return nil, err
	case f.lastError != err.Error():
		f.lastError = err.Error()
		f.log.Warn("a renewed file cannot be used, what it held before stays in force", "key", f.Key, "problem", f.lastError)
	}
	return f.lastGood, nil
}

// Warning says what is wrong with the file that is there now, "" for nothing.
func (f *ReloadingFile) Warning() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lastError == "" {
		return ""
	}
	return f.Key + ": " + f.lastError + "; what it held before stays in force"
}

func checkSecret(data []byte) error {
	if len(bytes.TrimSpace(data)) == 0 {
		return errors.New("is empty")
	}
	return nil
}

// checkCompletePEM finds a file of certificates that was not written to its end.
func checkCompletePEM(data []byte) error {
	if bytes.Count(data, []byte("-----BEGIN ")) != bytes.Count(data, []byte("-----END ")) {
		return errors.New("ends in the middle of a certificate or key")
	}
	return nil
}

func checkKeyPair(data []byte) error {
	if err := checkCompletePEM(data); err != nil {
		return err
	}
	_, err := tls.X509KeyPair(data, data)
	return err
}

func checkCABundle(data []byte) error {
	if err := checkCompletePEM(data); err != nil {
		return err
	}
	if !x509.NewCertPool().AppendCertsFromPEM(data) {
		return errors.New("holds no certificate")
	}
	return nil
}

func checkOAuth2KeyFile(data []byte) error {
	var key struct {
		ID     string `json:"client_id"`
		Secret string `json:"client_secret"`
	}
	if json.Unmarshal(data, &key) != nil || key.ID == "" || key.Secret == "" {
		return errors.New("is no key file: JSON with client_id and client_secret")
	}
	return nil
}
