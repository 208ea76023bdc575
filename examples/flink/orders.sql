-- Generates ten orders a second. Prints each shop's running total, and the large orders.
SET 'pipeline.name' = 'orders';

CREATE TABLE orders (shop INT, cents INT) WITH (
  'connector' = 'datagen',
  'rows-per-second' = '10',
  'fields.shop.min' = '1',
  'fields.shop.max' = '3',
  'fields.cents.min' = '100',
  'fields.cents.max' = '10000'
);

CREATE TABLE totals (shop INT, orders BIGINT, cents BIGINT) WITH ('connector' = 'print', 'print-identifier' = 'total');
CREATE TABLE large_orders (shop INT, cents INT) WITH ('connector' = 'print', 'print-identifier' = 'large');

-- Both statements run as one job, which reads the orders once.
INSERT INTO totals SELECT shop, COUNT(*), SUM(CAST(cents AS BIGINT)) FROM orders GROUP BY shop;
INSERT INTO large_orders SELECT shop, cents FROM orders WHERE cents > 9000;
