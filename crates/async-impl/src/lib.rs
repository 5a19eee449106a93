//! `#[async_impl]` implements a trait that is declared with `#[async_trait]`, and compiles faster.
//!
//! Each method of such a trait has its own lifetime bounds, and the compiler proves `Send` again
//! under each set of bounds. For a future that holds a shard, a session or a plan, that takes up to
//! seconds. This macro boxes the future in a method without bounds, whose proofs are cached.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{
    FnArg, ImplItem, ImplItemFn, ItemImpl, Lifetime, Receiver, ReturnType, Signature,
    TypeReference, parse_macro_input, parse_quote,
    visit_mut::{self, VisitMut},
};

/// Replaces `#[async_trait]` on an `impl` block for a type of the same crate. The async methods
/// must take `self`, and can neither be generic nor name associated types as `Self::Name`.
#[proc_macro_attribute]
pub fn async_impl(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut block = parse_macro_input!(item as ItemImpl);
    let mut inherent = Vec::new();
    for item in &mut block.items {
        if let ImplItem::Fn(method) = item
            && method.sig.asyncness.is_some()
        {
            inherent.extend(move_body(method));
        }
    }
    let ((generics, _, bounds), ty) = (block.generics.split_for_impl(), &block.self_ty);
    quote!(#block impl #generics #ty #bounds { #(#inherent)* }).into()
}

/// Gives a method the signature that `#[async_trait]` declares. Returns two inherent methods: one
/// with its body, and one that boxes the future.
fn move_body(method: &mut ImplItemFn) -> [ImplItemFn; 2] {
    let [body_name, boxed_name] =
        ["body", "boxed"].map(|suffix| format_ident!("{}_{suffix}", method.sig.ident));
    let mut body = method.clone();
    body.sig.ident = body_name.clone();
    method.attrs.clear();

    let mut arguments = Vec::new();
    for (position, input) in method.sig.inputs.iter_mut().enumerate() {
        arguments.push(match input {
            FnArg::Receiver(Receiver { mutability, self_token, .. }) => {
                *mutability = None;
                quote!(#self_token)
            }
            FnArg::Typed(input) => {
                let name = format_ident!("argument_{position}");
                *input.pat = parse_quote!(#name);
                quote!(#name)
            }
        });
    }
    return_boxed_future(&mut method.sig);

    let mut boxed = method.clone();
    boxed.sig.ident = boxed_name.clone();
    NameLifetimes(|| parse_quote!('future)).visit_signature_mut(&mut boxed.sig);
    boxed.sig.generics = parse_quote!(<'future>);
    boxed.block = parse_quote!({ Box::pin(Self::#body_name(#(#arguments),*)) });

    let (mut lifetimes, span) = (Vec::new(), method.sig.ident.span());
    let next_lifetime = || {
        let lifetime = Lifetime::new(&format!("'life{}", lifetimes.len()), span);
        lifetimes.push(lifetime.clone());
        lifetime
    };
    NameLifetimes(next_lifetime).visit_signature_mut(&mut method.sig);
    method.sig.generics = parse_quote!(<#(#lifetimes: 'future,)* 'future>);
    method.sig.generics.where_clause = Some(parse_quote!(where Self: 'future));
    method.block = parse_quote!({ Self::#boxed_name(#(#arguments),*) });
    [body, boxed]
}

fn return_boxed_future(signature: &mut Signature) {
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, ty) => quote!(#ty),
    };
    signature.asyncness = None;
    signature.output =
        parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);
}

/// Fills in the elided lifetimes of references, in the order in which `#[async_trait]` does.
struct NameLifetimes<F>(F);

impl<F: FnMut() -> Lifetime> VisitMut for NameLifetimes<F> {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(&mut self.0);
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(&mut self.0);
        visit_mut::visit_type_reference_mut(self, reference);
    }
}
