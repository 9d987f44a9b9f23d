// Package brokertest is the fixture for the tests of packages broker and topic.
//
// [New] returns a [Kit], which is a broker without front ends. A test adds producers and consumers to its topics,
// reads the deliveries from an [Inbox], and delays or fails calls to the store with [Hooks]. Maintenance runs when
// the test calls [broker.Broker.RunMaintenance]. Methods of Kit that return no error fail the test instead.
package brokertest
