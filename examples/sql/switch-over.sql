-- Switches a database to a logical replica. Run one step at a time, as the tables' owner. Start no
-- worker, scheduler or drain on the new server until all are done.

-- Step 1: publish
-- Copy the tables with pg_dump --schema-only. On the old server, with wal_level = logical:
create publication switch_over for all tables;

-- Step 2: subscribe
-- On the new server:
create subscription switch_over connection 'postgres://old-server' publication switch_over;

-- Step 3: first copy
-- On the new server, wait until this is true:
select bool_and(srsubstate = 'r') as is_ready from pg_subscription_rel;

-- Step 4: caught up
-- Stop everything that writes. Wait until this is true on the old server:
select confirmed_flush_lsn >= pg_current_wal_lsn() as is_ready from pg_replication_slots where slot_name = 'switch_over';

-- Step 5: copy sequences
-- Run this on the old server, and its output on the new one:
select 'select ' || string_agg(format('setval(%L, %s)', format('%I.%I', schemaname, sequencename), last_value), ', ') as statement
from pg_sequences where last_value is not null;

-- Step 6: unsubscribe
-- On the new server:
drop subscription switch_over;

-- Finally, run "npx drizzle-queue doctor" on the new server, and then start everything.
