// Package repo checks the repository itself: the order of imports, the links in the manual, the frozen fixtures, and a
// few rules that the compiler cannot enforce. It holds no product code.
package repo
