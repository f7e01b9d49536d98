CREATE TABLE invoices (id int PRIMARY KEY, total numeric(12, 2) NOT NULL, due date);

-- Changes that are not published yet. A trigger adds each in the transaction that makes it.
CREATE TABLE outbox (number bigserial PRIMARY KEY, id uuid DEFAULT gen_random_uuid(), record jsonb);

CREATE FUNCTION note_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO outbox (record) VALUES (jsonb_build_object(
        'key', coalesce(NEW.id, OLD.id),
        'value', jsonb_build_object('op', TG_OP, 'before', OLD, 'after', NEW)));
    RETURN NULL;
END $$;

CREATE TRIGGER note_change AFTER INSERT OR UPDATE OR DELETE ON invoices FOR EACH ROW EXECUTE FUNCTION note_change();
