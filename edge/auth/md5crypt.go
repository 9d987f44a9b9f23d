package auth

import (
	"crypto/md5"
	"strings"
)

// md5Crypt is the hash that htpasswd writes by default ("apr1"), and older systems in their
// shadow files ("1"): a thousand rounds of MD5 over password and salt in changing order.
// Only the kind's mark differs. The salt has 8 bytes at most.
func md5Crypt(password, kind, salt string) string {
	salt = salt[:min(len(salt), 8)]
	sum := md5.Sum([]byte(password + salt + password))
	text := password + "$" + kind + "$" + salt + strings.Repeat(string(sum[:]), len(password)/len(sum)) + string(sum[:len(password)%len(sum)])
	for n := len(password); n > 0; n >>= 1 {
		if n&1 == 1 {
			text += "\x00"
		} else {
			text += password[:1]
		}
	}
	sum = md5.Sum([]byte(text))
	for round := range 1000 {
		parts := []string{string(sum[:]), "", "", password}
		if round&1 == 1 {
			parts[0], parts[3] = parts[3], parts[0]
		}
		if round%3 != 0 {
			parts[1] = salt
		}
		if round%7 != 0 {
			parts[2] = password
		}
		sum = md5.Sum([]byte(strings.Join(parts, "")))
	}
	const digits = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	var out []byte
	put := func(v uint, n int) {
		for range n {
			out = append(out, digits[v&63])
			v >>= 6
		}
	}
	for i := range 5 { // three bytes at a time, the last of the fifth group wraps around
		put(uint(sum[i])<<16|uint(sum[i+6])<<8|uint(sum[[...]int{12, 13, 14, 15, 5}[i]]), 4)
	}
	put(uint(sum[11]), 2)
	return string(out)
}
