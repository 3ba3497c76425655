-- The command `Book` of the example `bookings`, with request ids.

-- Half of each page stays free, so that an update needs no new entry in the index.
CREATE TABLE items (id integer PRIMARY KEY, stock bigint NOT NULL) WITH (fillfactor = 50);

CREATE TABLE bookings (
    item integer,
    id bigint GENERATED ALWAYS AS IDENTITY,
    customer text NOT NULL,
    PRIMARY KEY (item, id)
);

-- The response to each request. It is null if the item was sold out.
CREATE TABLE requests (id bigint PRIMARY KEY, booking bigint, stock bigint);

CREATE FUNCTION book(request bigint, wanted integer, name text, OUT booking bigint, OUT stock bigint)
LANGUAGE plpgsql AS $$
BEGIN
    SELECT requests.booking, requests.stock INTO booking, stock FROM requests WHERE id = request;
    IF FOUND THEN
        RETURN;
    END IF;

    UPDATE items SET stock = items.stock - 1 WHERE id = wanted AND items.stock > 0 RETURNING items.stock INTO stock;
    IF FOUND THEN
        INSERT INTO bookings (item, customer) VALUES (wanted, name) RETURNING id INTO booking;
    END IF;
    -- If a retry runs at the same time, the primary key rolls one of the two back.
    INSERT INTO requests VALUES (request, booking, stock);
END
$$;
