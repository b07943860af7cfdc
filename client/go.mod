module penstock/client

go 1.27.0
