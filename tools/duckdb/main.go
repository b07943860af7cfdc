// Command duckdb runs one SQL query in DuckDB and prints the rows as CSV, without a header.
//
// The tests of the S3 connector read Parquet with it, because DuckDB shares no code with the writer. It is a module
// of its own, so that DuckDB stays out of the binaries that we ship.
package main

import (
	"log"
	"os"

	duckdb "github.com/duckdb/duckdb-go-bindings"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: duckdb QUERY")
	}

	var db duckdb.Database
	var conn duckdb.Connection
	if duckdb.Open(":memory:", &db) != duckdb.StateSuccess || duckdb.Connect(db, &conn) != duckdb.StateSuccess {
		log.Fatal("cannot open an in-memory database")
	}

	script := "SET autoinstall_known_extensions = false; COPY (" + os.Args[1] + ") TO '/dev/stdout' (FORMAT csv, HEADER false)"
	var result duckdb.Result
	if duckdb.Query(conn, script, &result) != duckdb.StateSuccess {
		log.Fatal(duckdb.ResultError(&result))
	}
}
