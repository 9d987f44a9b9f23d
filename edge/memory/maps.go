package memory

import "maps"

// PropertiesBytes estimates the memory of a map of strings.
func PropertiesBytes(m map[string]string) int64 {
	const mapEntryBytes = 80
	if len(m) == 0 {
		return 0
	}

	n := int64(max(len(m), 4) * mapEntryBytes)
	for k, v := range m {
		n += int64(len(k) + len(v))
	}

	return n
}

// ShrinkMap returns m, or a smaller copy once three quarters of its entries are deleted: a Go
// map never frees its buckets. Call it after each deletion. peak is its state, initially 0.
func ShrinkMap[K comparable, V any](m map[K]V, peak *int) map[K]V {
	*peak = max(*peak, len(m)+1)
	if *peak <= 8 || len(m) > *peak/4 {
		return m
	}

	*peak = len(m)

	return CompactMap(m)
}

// CompactMap is maps.Clone without the original's spare capacity.
func CompactMap[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return nil
	}

	c := make(map[K]V, len(m))
	maps.Copy(c, m)

	return c
}
