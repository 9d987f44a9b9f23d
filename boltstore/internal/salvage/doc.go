// Package salvage reconstructs metadata from what corruption has left.
//
// [Copy] transfers the readable metadata of a corrupt file into a new main file; the entries stay in
// the old file, which becomes a volume. [FindTopics] searches its pages for topics that no root
// leads to. [RebuildLedgerList] fills the gaps in a topic's ledger list
// with ledgers whose blocks were found, and with placeholders for the rest. [CatalogFixes] reconciles
// the catalog with its mirror. The store's recovery decides when to use them.
package salvage
