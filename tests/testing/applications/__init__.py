"""Small web applications that know nothing of txndb. Each reads its URL and makes its pool when it is imported."""
