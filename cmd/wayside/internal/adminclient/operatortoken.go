package adminclient

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"wayside/edge/conn/auth"
	"wayside/edge/textfile"
)

// OperatorToken is the file that the first wayside fleet add writes.
const OperatorToken = "ops.token"

// FindOperatorToken returns the file with the operator's token for the cloud of the variables, or "".
func FindOperatorToken(variables Variables, tenant string) string {
	var dirs []string
	if variables.File != "" {
		dirs = append(dirs, filepath.Dir(variables.File))
	}

	// The administrator's token can serve several tenants. A file that cannot be read has no role.
	adminDir := filepath.Dir(variables.Get("ADMIN_TOKEN_FILE"))
	_, role, _ := ReadToken(filepath.Join(adminDir, OperatorToken))
	if strings.HasPrefix(role, tenant+".") {
		dirs = append(dirs, adminDir)
	}

	key, _ := textfile.ReadPEM(variables.Get("TOKEN_KEY_FILE")) // An operator need not have the key.
	for _, dir := range append(dirs, ".") {
		name := filepath.Join(dir, OperatorToken)
		if _, err := os.Lstat(name); err == nil && belongsToCloud(name, key, variables) {
			return name
		}
	}

	return ""
}

// belongsToCloud reports whether a token may go to the cloud of the variables. A file of the same name can hold the
// token of another cloud, such as that of the hub from which the fleet has moved. The cloud's key decides. Without the
// key, the user states it by keeping the token with the cloud's files.
func belongsToCloud(tokenFile string, key []byte, variables Variables) bool {
	token, err := Credentials{TokenFile: tokenFile}.ReadToken()
	if err != nil {
		return true // Nothing is sent, and the command reports the error.
	}

	if len(key) > 0 {
		return auth.IsSignedWith(token, key)
	}

	return isBeside(tokenFile, variables.File) || isBeside(tokenFile, variables.Get("ADMIN_TOKEN_FILE"))
}

// isBeside reports whether other exists, and is in the directory of file.
func isBeside(file, other string) bool {
	dir, dirErr := os.Stat(filepath.Dir(file))
	otherDir, otherDirErr := os.Stat(filepath.Dir(other))
	_, otherErr := os.Stat(other)

	return errors.Join(dirErr, otherDirErr, otherErr) == nil && os.SameFile(dir, otherDir)
}
