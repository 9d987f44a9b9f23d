package creds

import (
	"fmt"
	"os"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/frontend/mqtt/acl"
)

// ReadACL reads and parses the file of mqtt.acl_file. Its errors start with the file's name.
func ReadACL(name string) (*acl.List, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, fmt.Errorf("%s: %s", name, exit.OSReason(err))
	}
	list, err := acl.Parse(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return list, nil
}
