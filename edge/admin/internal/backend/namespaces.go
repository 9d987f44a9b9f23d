package backend

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"net/http"
	"slices"

	"wayside/edge"
	"wayside/edge/admin/rest"
)

// ExistingNamespace returns the namespace in the path of r, or a 404 error if it does not exist.
func (b *Backend) ExistingNamespace(r *http.Request) (string, error) {
	ns, err := rest.NamespaceName(r)
	if err != nil {
		return "", err
	}

	if !b.Broker.Catalog().HasNamespace(ns) {
		if _, ok := b.Broker.Catalog().Tenant(r.PathValue("tenant")); !ok {
			return "", edge.ErrTenantNotFound
		}

		return "", rest.Errorf(http.StatusNotFound, "Namespace does not exist")
	}

	return ns, nil
}

// defaultBundles is Pulsar's default number of bundles in a namespace.
const defaultBundles = 4

// Bundles are the hash ranges by which Pulsar assigns a namespace's topics to brokers. Here they
// are only reported, because one broker owns every topic.
type Bundles struct {
	Boundaries []string `json:"boundaries"`
	Number     int      `json:"numBundles"`
}

// splitBundles divides the 32-bit hash range into n bundles of equal size.
func splitBundles(n int) Bundles {
	b := Bundles{Number: n, Boundaries: make([]string, 0, n+1)}
	step := (uint64(1) << 32) / uint64(n)
	for i := range n {
		b.Boundaries = append(b.Boundaries, fmt.Sprintf("0x%08x", uint64(i)*step))
	}

	b.Boundaries = append(b.Boundaries, "0xffffffff")

	return b
}

// NamespaceBundles returns the bundles of an existing namespace.
func (b *Backend) NamespaceBundles(namespace string) (Bundles, error) {
	var stored struct{ Bundles struct{ NumBundles int } }
	data, _ := b.Broker.Catalog().NamespaceData(namespace)
	if err := json.Unmarshal(data, &stored); err != nil {
		return Bundles{}, fmt.Errorf("read stored policies: %w", err)
	}

	return splitBundles(cmp.Or(stored.Bundles.NumBundles, defaultBundles)), nil
}

// TopicBundle returns the range of the bundle that contains a topic. As in Pulsar, that depends on
// the CRC-32 of its name.
func (b *Backend) TopicBundle(name edge.TopicName) (string, error) {
	all, err := b.NamespaceBundles(name.NamespaceName())
	if err != nil {
		return "", err
	}

	boundaries := all.Boundaries
	// The "/" sorts it after an equal boundary.
	hash := fmt.Sprintf("0x%08x/", crc32.ChecksumIEEE([]byte(name.String())))
	i, _ := slices.BinarySearch(boundaries[1:len(boundaries)-1], hash)

	return boundaries[i] + "_" + boundaries[i+1], nil
}
