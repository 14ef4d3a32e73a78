//! The weight of an object is near the memory that it takes.

use shoal_protocol::causality::Dot;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Element, Mint, Object, Operation, Totals, Value, bind};
use shoal_protocol::time::Hlc;

/// Returns the result of `make`, and the bytes that it keeps allocated.
fn with_memory<T>(make: impl FnOnce() -> T) -> (T, usize) {
    let mut made = None;
    let bytes = allocation_counter::measure(|| made = Some(make())).bytes_current;
    (
        made.expect("`measure` calls its argument"),
        bytes.try_into().expect("the result takes memory"),
    )
}

/// Returns `operation` on the field to which `path` leads.
fn within<'a>(path: impl DoubleEndedIterator<Item = &'a str>, operation: Operation) -> Operation {
    path.rev().fold(operation, |inner, field| Operation::MapUpdate {
        field: field.into(),
        operation: Box::new(inner),
    })
}

/// Makes the operation with a given number.
type Shape<'a> = Box<dyn Fn(u64) -> Operation + 'a>;

/// Returns an object that took `operation(n)` for each `n`.
fn object(operation: impl Fn(u64) -> Operation) -> Object {
    let mut object = Object::default();
    for n in 1..=COUNT {
        let dot = Dot { actor: Actor::session(20_000, 7), n };
        let mint = Mint { dot, prev: n - 1, hlc: Hlc(n), total: Some(Totals { p: n, n: 0 }) };
        object.merge_into(
            &bind(&operation(n), &mint, &Object::default()).expect("the operations are valid"),
        );
    }
    object
}

#[test]
fn no_object_takes_much_more_memory_than_it_weighs() {
    let name = "n".repeat(100);
    let deep = ["a"; 8];
    let shapes: [(&str, Shape<'_>); 10] = [
        ("numbers in a set", Box::new(|n| Operation::SetAdd { element: Element::Int(n as i64) })),
        (
            "texts in a set",
            Box::new(|n| Operation::SetAdd { element: Element::Text(format!("element {n}")) }),
        ),
        (
            "writes of one element",
            Box::new(|_| Operation::SetAdd { element: Element::Text("e".repeat(100)) }),
        ),
        ("a flag", Box::new(|_| Operation::Enable)),
        ("a flag below 8 maps", Box::new(|_| within(deep.into_iter(), Operation::Enable))),
        (
            "a flag below 8 long names",
            Box::new(|_| within([name.as_str(); 8].into_iter(), Operation::Enable)),
        ),
        (
            "flags by turns below 8 maps",
            Box::new(|n| {
                within((0..8).map(|at| if n >> at & 1 == 0 { "a" } else { "b" }), Operation::Enable)
            }),
        ),
        (
            "fields",
            Box::new(|n| within([format!("field {n}").as_str()].into_iter(), Operation::Enable)),
        ),
        (
            "values in fields",
            Box::new(|n| {
                let value = Value::json(format!("\"value {n}\""));
                within([format!("field {n}").as_str()].into_iter(), Operation::AddSibling { value })
            }),
        ),
        (
            "counters 8 maps deep",
            Box::new(|n| {
                let field = format!("field {n}");
                within([field.as_str(); 8].into_iter(), Operation::CounterAdd { by: 1 })
            }),
        ),
    ];

    for (name, operation) in shapes {
        let (object, memory) = with_memory(|| object(operation));
        let weight = object.weight();
        assert!(memory <= 2 * weight, "{name}: {memory} bytes, but a weight of {weight}");
        assert!(weight <= 2 * memory, "{name}: a weight of {weight}, but {memory} bytes");
    }
}

#[test]
fn the_bytes_of_an_object_take_little_more_memory_than_their_length() {
    let object = object(|n| Operation::SetAdd { element: Element::Int(n as i64) });
    let (bytes, memory) = with_memory(|| object.encode());
    assert!(memory <= 2 * bytes.len() + 1_000, "{memory} bytes for {}", bytes.len());
}

const COUNT: u64 = 10_000;
