// Package catalog holds the broker's metadata: tenants, namespaces, partition counts and policies.
//
// A [Catalog] keeps all of it in memory and in the store's key-value space. Reads never block.
// Changes are serialized, and become visible only when they are durable.
//
// [Policies] are set on a namespace or on a topic. A nil field inherits from the namespace and then
// from the broker's options; [Catalog.Effective] returns the result. A Policies value is immutable
// once it is published, so topics share it without locking. Namespaces from the configuration file
// are static: their policies override the stored ones and cannot be changed at run time.
//
// An [Authorizer] checks roles against the tenants and permissions in the catalog. A [RoleQuota]
// limits how many topics and subscriptions one role may create.
//
// The catalog does not know which topics exist or are loaded. The broker passes changed policies
// on to them.
package catalog
