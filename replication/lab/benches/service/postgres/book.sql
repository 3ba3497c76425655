-- A script for pgbench. Each transaction books a random item, in one round trip and with a new request id.
-- The ids ascend, which is the cheapest order for their index.
\set sent :sent + 1
\set request :first_request + :sent * :clients + :client_id
\set item random(0, :items - 1)
SELECT * FROM book(:request, :item, 'Ada');
