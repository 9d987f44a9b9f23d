package reading

import "bytes"

// IsDeeperThan reports whether the arrays and objects of JSON text are nested more than limit levels deep. The text
// need not be valid. It uses no stack, so it can guard a recursive parser.
func IsDeeperThan(text []byte, limit int) bool {
	if bytes.Count(text, []byte("["))+bytes.Count(text, []byte("{")) <= limit { // far faster than the loop
		return false
	}

	depth := 0
	inString := false
	for i := 0; i < len(text) && depth <= limit; i++ {
		switch c := text[i]; {
		case c == '"':
			inString = !inString
		case inString:
			if c == '\\' {
				i++
			}
		case c == '[' || c == '{':
			depth++
		case c == ']' || c == '}':
			depth--
		}
	}

	return depth > limit
}
