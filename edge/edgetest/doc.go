// Package edgetest provides test support for the core and for store implementations.
//
//   - [MemStore] is an in-memory [edge.Store] with fault injection. Like a real store, it runs
//     callbacks in call order on its own goroutine.
//   - [TestStore] is the contract test for stores. Both MemStore and boltstore pass it.
//   - [Model] is a naive model of a subscription that checks the real one.
//   - [OnSmallDisk] and [FillDisk] test full disks.
package edgetest
