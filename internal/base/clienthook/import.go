package clienthook

// Importer returns a value with the methods PlanImport and Import of the RPC API. They call the cluster of
// client, a *client.Client, with its retries and errors.
var Importer func(client any) any
