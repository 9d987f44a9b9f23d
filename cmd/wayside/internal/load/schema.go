package load

import (
	"context"
	"fmt"
	"strings"
)

// createReadings is the schema that docs/samples/loader.py has also created, under the same lock.
const createReadings = `
CREATE OR REPLACE FUNCTION jsonb_or_null(payload bytea) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
  BEGIN RETURN convert_from(payload, 'UTF8')::jsonb; EXCEPTION WHEN OTHERS THEN RETURN NULL; END $$;
CREATE TABLE IF NOT EXISTS readings (
  id text, hash bytea, edge text, lineage text, idx bigint, time timestamptz NOT NULL, key text NOT NULL,
  payload bytea NOT NULL, unverified_time boolean NOT NULL,
  value jsonb GENERATED ALWAYS AS (jsonb_or_null(payload)) STORED,
  PRIMARY KEY (id, hash));
CREATE INDEX IF NOT EXISTS readings_by_index ON readings (lineage, idx);
CREATE INDEX IF NOT EXISTS readings_by_sensor ON readings (edge, key, time DESC);
CREATE TABLE IF NOT EXISTS gaps (
  id text PRIMARY KEY, edge text NOT NULL, reason text NOT NULL, lineage text, first bigint, last bigint,
  messages bigint, time timestamptz NOT NULL, record text NOT NULL);
`

// addColumns changes no row, but blocks all queries of the table until its commit.
const addColumns = `
ALTER TABLE readings ADD COLUMN IF NOT EXISTS repaired jsonb, ADD COLUMN IF NOT EXISTS input text;
`

// addPositions completes the schema. It reads the table readings once, and blocks only writes meanwhile. writer is the
// ID of the transaction that has saved a position. In a database that was restored from a dump, it differs from the
// row's xmin.
const addPositions = `
CREATE UNIQUE INDEX IF NOT EXISTS readings_by_input ON readings (input, hash) WHERE input IS NOT NULL;
CREATE TABLE IF NOT EXISTS load_positions (
  source text, subscription text, topic text, ledger bigint NOT NULL, entry bigint NOT NULL, checksum bigint NOT NULL,
  writer bigint NOT NULL DEFAULT txid_current(), PRIMARY KEY (source, subscription, topic));
`

// GrantError means that the loader's role may not create or write the tables.
type GrantError struct {
	// Role is the loader's role, and Owner that of the table readings, or "" if that does not exist. Both are quoted
	// for SQL. Making Role a member of Owner is an alternative to SQL.
	Role, Owner string
	// SQL is one line that solves the problem if the owner of the database runs it.
	SQL string
	Err error
}

func (e *GrantError) Error() string {
	return fmt.Sprintf("%v; as the owner of the database, run: %s", e.Err, e.SQL)
}

// Unwrap returns e.Err.
func (e *GrantError) Unwrap() error { return e.Err }

const inspectSchema = `
SELECT quote_ident(current_user),
  (SELECT relowner::regrole FROM pg_class WHERE oid = to_regclass('readings')),
  to_regclass('readings') IS NOT NULL AND to_regclass('gaps') IS NOT NULL,
  to_regclass('load_positions') IS NOT NULL AND to_regclass('readings_by_input') IS NOT NULL,
  current_setting('synchronous_commit'), quote_ident(coalesce(current_schema, 'public'))`

// checkPrivileges fails unless the role may do all that a loader does.
const checkPrivileges = `
INSERT INTO readings (id) SELECT id FROM readings WHERE false;
DELETE FROM readings WHERE false;
INSERT INTO gaps SELECT * FROM gaps WHERE false ON CONFLICT (id) DO UPDATE SET time = excluded.time;
INSERT INTO load_positions SELECT * FROM load_positions WHERE false;
UPDATE load_positions SET entry = entry WHERE false`

// prepare makes commits durable, and creates what the schema lacks.
func (c *connection) prepare(ctx context.Context) error {
	if encoding := c.pg.ParameterStatus("server_encoding"); encoding != "UTF8" && encoding != "SQL_ASCII" {
		return &DatabaseError{errEncoding}
	}

	rows, err := c.query(ctx, inspectSchema)
	if err != nil {
		return err
	}

	facts := rows[0]
	grant := &GrantError{Role: facts[0], Owner: facts[1]}
	hasReadings := facts[2] == "t"
	hasPositions := facts[3] == "t"

	var sql string
	if facts[4] == "off" { // A crash of the server would lose committed rows.
		sql = "SET synchronous_commit = on;"
	}

	grant.SQL = "GRANT SELECT, INSERT, DELETE ON readings TO " + grant.Role +
		"; GRANT SELECT, INSERT, UPDATE ON gaps, load_positions TO " + grant.Role + ";"

	const lock = "SELECT pg_advisory_xact_lock(hashtext('loader.py'));" // Two loaders can start at once.

	switch {
	case !hasReadings:
		sql += lock + createReadings + addColumns + addPositions
		grant.SQL = "GRANT USAGE, CREATE ON SCHEMA " + facts[5] + " TO " + grant.Role + ";"
	case !hasPositions:
		sql += "BEGIN;" + lock + addColumns + "COMMIT;"

		// The owner of the readings must still be able to dump the database.
		sql += lock + addPositions + "ALTER TABLE load_positions OWNER TO " + grant.Owner + ";"
		grant.SQL = strings.Join(strings.Fields(addColumns+addPositions), " ") + " " + grant.SQL
	}

	const insufficientPrivilege = "42501"

	err = c.pg.Exec(ctx, sql+checkPrivileges).Close()
	if sqlState(err) == insufficientPrivilege {
		grant.Err = err
		err = grant
	}

	if err != nil {
		return &DatabaseError{err}
	}

	return nil
}
