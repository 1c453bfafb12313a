-- read_session
select current_database()::text as database, date_part('epoch', statement_timestamp()) * 1000::float8 as now
