// Package tenancy implements the endpoints of Pulsar's admin API that configure the broker:
// clusters, tenants, namespaces, policies, permissions and schemas.
//
// Most policies follow one pattern: GET, POST and DELETE on a path below a namespace, a topic or
// both, and a field in the namespace's policies object. One row of a table describes each such
// policy, and generic handlers serve all rows. A topic's policy overrides that of its namespace,
// which overrides the broker's default.
//
// Pulsar has policies for features that this broker lacks, such as tiered storage. They read as
// unset, and setting one to anything but its default fails with 501, so that no operator relies
// on a policy that is not enforced.
package tenancy
