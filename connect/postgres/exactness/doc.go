// Package exactness has only tests. They copy tables with the connector postgres, and compare the copies with their
// sources and with PostgreSQL's own subscription. They use nothing but the connector's exported methods.
package exactness
